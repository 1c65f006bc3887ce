const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  js.configs.recommended,
  { linterOptions: { reportUnusedDisableDirectives: "error" }, languageOptions: { globals: globals.node } },
  // The live page, and the scripts that hand functions to a browser.
  { files: ["src/**/*.js", "tests/node/live_page.mjs"], languageOptions: { globals: globals.browser } },
];
