//! The parser: recursive descent over the characters of one file.

use std::path::Path;
use std::sync::Arc;

use super::document::{INCLUDE_DEPTH_MAX, ParseState, VALUES_MAX, parse_bytes};
use super::scanner::{Scanner, error_at, is_blank, is_line_end, is_space};
use super::words::{Scalar, classify};
use super::{Entry, GrammarError, Map, Position, Value, ValueNode};

/// Maps and arrays inside each other.
const NESTING_MAX: usize = 64;

/// What is said of a brace that closes nothing.
pub(crate) const SURPLUS_BRACE: &str = "this brace closes nothing; a block above it may have ended too early";

/// The word that begins an include when a blank follows.
const INCLUDE: &str = "include";

/// Values that an included file counts as, so that files that include each other often are bounded too.
const INCLUDE_COST: usize = 1024;

/// The characters beside blanks and line ends that end a bare word.
const WORD_ENDS: &[char] = &[',', ';', ']', '}', '\0'];

pub(super) struct Parser<'a, 's> {
    scanner: Scanner<'a>,
    /// The braces around items of the file that are open.
    braces: Vec<Position>,
    /// The last brace that closes nothing.
    surplus: Option<Position>,
    /// The maps that are open, outermost first. Variables are looked up here.
    scopes: Vec<Map>,
    nesting: usize,
    /// Environment variables being expanded.
    expanding: Vec<String>,
    progress: &'a mut ParseState<'s>,
}

/// Enclosure of the items being read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Enclosure {
    File,
    Map,
}

/// Indentation of keys at the top level of a file.
#[derive(Default)]
struct Indentation {
    /// The column of the leftmost key of a block.
    block: Option<u32>,
    /// Line on which the item before ended.
    line: u32,
    /// A key behind a block is indented as if it stood inside.
    mislead: bool,
}

impl Indentation {
    /// Takes note of an item: where it began, and on which line it ended.
    fn note(&mut self, at: &Position, is_block: bool, end: u32) {
        let is_first = at.line > self.line;
        self.mislead |= is_first && self.block.is_some_and(|column| at.column > column);
        if is_first && is_block {
            self.block = Some(self.block.map_or(at.column, |column| column.min(at.column)));
        }
        self.line = end;
    }
}

impl<'a, 's> Parser<'a, 's> {
    /// `unreadable` are the offsets of characters that stand for bytes that are not UTF-8.
    pub(super) fn new(
        file: Arc<Path>,
        text: &'a str,
        unreadable: &'a [usize],
        progress: &'a mut ParseState<'s>,
    ) -> Self {
        let scanner = Scanner::new(file, text, unreadable);
        let (braces, surplus, scopes, expanding) = Default::default();
        Self { scanner, braces, surplus, scopes, nesting: 0, expanding, progress }
    }

    /// The whole file.
    pub(super) fn file(mut self) -> Result<Map, GrammarError> {
        let outcome = self.top_level();
        if let Some(at) = self.scanner.unwanted_nul(outcome.as_ref().err()) {
            return Err(error_at(at, "there is a NUL byte here, as a crash or an editor may leave it; remove it"));
        }
        match self.scanner.first_unreadable() {
            Some(at) => Err(error_at(at, "only comments may hold bytes that are not UTF-8; save the file as UTF-8")),
            None => outcome,
        }
    }

    /// All items, which may be wrapped in braces.
    ///
    /// A brace that closes nothing may stand where the reference takes one: behind a value, on its line, and as the
    /// last thing in the file. The first one is told if the file goes on, and so are both if keys look as if they stood
    /// in a block that it was to close.
    fn top_level(&mut self) -> Result<Map, GrammarError> {
        self.scopes.push(Map::default());
        let mut indents = Indentation::default();
        loop {
            self.scanner.skip_lines();
            let next = self.scanner.peek();
            if next.is_some() || indents.mislead {
                self.progress.surplus_braces.extend(self.surplus.take());
            }
            match next {
                None => break,
                Some('{') => {
                    self.braces.push(self.scanner.position());
                    if self.braces.len() > NESTING_MAX {
                        return Err(self.scanner.error("braces are nested too deeply"));
                    }
                    self.scanner.next();
                }
                Some('}') => {
                    let at = self.scanner.position();
                    self.scanner.next();
                    if self.braces.pop().is_none() {
                        self.scanner.skip_lines();
                        if self.scanner.peek().is_some() {
                            return Err(error_at(at, SURPLUS_BRACE));
                        }
                        self.surplus = Some(at);
                    }
                }
                Some(_) => {
                    let at = self.scanner.position();
                    let is_block = self.item(Enclosure::File)?;
                    indents.note(&at, is_block, self.scanner.position().line);
                }
            }
        }
        if let Some(at) = self.braces.pop() {
            return Err(error_at(at, "this brace is never closed"));
        }
        Ok(self.scopes.pop().unwrap_or_default())
    }

    /// One pair or include, with its end. Whether it was a pair with a map.
    fn item(&mut self, level: Enclosure) -> Result<bool, GrammarError> {
        let key_at = self.scanner.position();
        let (key, quoted) = self.key()?;
        let mut is_block = false;
        if !quoted && key.eq_ignore_ascii_case(INCLUDE) && self.scanner.peek().is_some_and(is_space) {
            let included = self.include()?;
            self.scope().merge(included);
        } else {
            self.separator(&key, level)?;
            let node = self.value()?;
            is_block = matches!(node.value, Value::Map(_));
            self.scope().insert(key, Entry { node, key_at, is_variable: false });
        }
        self.end(level)?;
        Ok(is_block)
    }

    fn scope(&mut self) -> &mut Map {
        self.scopes.last_mut().expect("items are read inside a file or a map")
    }

    fn key(&mut self) -> Result<(String, bool), GrammarError> {
        match self.scanner.peek() {
            Some(quote @ ('"' | '\'')) => {
                self.scanner.next();
                let key = self.scanner.take_while(|c| c != quote).to_owned();
                if !self.scanner.eat(quote) {
                    return Err(self.scanner.unexpected("the closing quote of a key"));
                }
                Ok((key, true))
            }
            Some(':' | '=' | ',' | ';' | ']' | '[') | None => Err(self.scanner.unexpected("a key")),
            Some(_) => {
                let key = self.scanner.take_while(|c| !is_space(c) && c != ':' && c != '=');
                Ok((key.to_owned(), false))
            }
        }
    }

    /// Separator of key and value. Line ends may stand before `:` or `=`; behind it, only in maps.
    fn separator(&mut self, key: &str, level: Enclosure) -> Result<(), GrammarError> {
        self.scanner.take_while(is_space);
        if self.scanner.eat(':') || self.scanner.eat('=') {
            match level {
                Enclosure::File => self.scanner.skip_blanks(),
                Enclosure::Map => drop(self.scanner.take_while(is_space)),
            }
        }
        match self.scanner.peek() {
            Some(c) if !is_line_end(c) && !WORD_ENDS.contains(&c) => Ok(()),
            _ => {
                let mut error = self.scanner.unexpected(&format!("a value for \"{}\"", key.escape_debug()));
                if key.contains(['{', '[']) {
                    error.hint = Some("a blank is needed between a key and its brace or bracket");
                }
                Err(error)
            }
        }
    }

    /// The end of an item.
    fn end(&mut self, level: Enclosure) -> Result<(), GrammarError> {
        self.scanner.skip_blanks();
        if level == Enclosure::File {
            // The reference takes it for the end of the value.
            self.scanner.skip_last_nul();
        }
        match self.scanner.peek() {
            None if level == Enclosure::File => Ok(()),
            Some('}') if level == Enclosure::File && self.braces.is_empty() => {
                self.surplus = Some(self.scanner.position());
                self.scanner.next();
                Ok(())
            }
            Some('}') => Ok(()),
            Some(',' | ';') => {
                self.scanner.next();
                Ok(())
            }
            Some(c) if is_line_end(c) => Ok(()),
            Some(_) if self.scanner.at_comment() => Ok(()),
            _ => {
                let mut error = self.scanner.unexpected(match level {
                    Enclosure::File => "the end of the value (a new line, \",\" or \";\")",
                    Enclosure::Map => "the end of the value (a new line, \",\", \";\" or \"}\")",
                });
                error.hint = Some("quote values that contain blanks");
                Err(error)
            }
        }
    }

    fn value(&mut self) -> Result<ValueNode, GrammarError> {
        let at = self.scanner.position();
        self.spend(1, &at)?;
        let value = match self.scanner.peek() {
            Some('{') => self.nested(Self::map)?,
            Some('[') => self.nested(Self::array)?,
            Some('(') => Value::Text(self.block()?),
            Some(quote @ ('"' | '\'')) => Value::Text(self.quoted(quote)?),
            _ => return self.word(at),
        };
        Ok(ValueNode { value, at })
    }

    /// Takes from the number of values that may still be read.
    fn spend(&mut self, values: usize, at: &Position) -> Result<(), GrammarError> {
        let too_many = || error_at(at.clone(), format!("the configuration has more than {VALUES_MAX} values"));
        self.progress.budget = self.progress.budget.checked_sub(values).ok_or_else(too_many)?;
        Ok(())
    }

    fn nested(&mut self, read: fn(&mut Self) -> Result<Value, GrammarError>) -> Result<Value, GrammarError> {
        if self.nesting == NESTING_MAX {
            return Err(self.scanner.error(format!("more than {NESTING_MAX} maps and arrays inside each other")));
        }
        self.nesting += 1;
        self.scanner.next();
        let value = read(self)?;
        self.nesting -= 1;
        Ok(value)
    }

    fn map(&mut self) -> Result<Value, GrammarError> {
        self.scopes.push(Map::default());
        loop {
            self.scanner.skip_lines();
            if self.scanner.eat('}') {
                break;
            }
            if self.scanner.peek().is_none() {
                return Err(self.scanner.unexpected("\"}\""));
            }
            self.item(Enclosure::Map)?;
        }
        Ok(Value::Map(self.scopes.pop().unwrap_or_default()))
    }

    fn array(&mut self) -> Result<Value, GrammarError> {
        let mut items = Vec::new();
        loop {
            self.scanner.skip_lines();
            match self.scanner.peek() {
                Some(']') => break,
                Some(',') => {
                    let mut error = self.scanner.unexpected("a value or \"]\"");
                    error.hint = Some("a comma stands on the line of the value before it");
                    return Err(error);
                }
                Some(c) if !WORD_ENDS.contains(&c) => items.push(self.value()?),
                _ => return Err(self.scanner.unexpected("a value or \"]\"")),
            }
            self.scanner.skip_blanks();
            match self.scanner.peek() {
                Some(']') => break,
                Some(',') => {
                    self.scanner.next();
                }
                Some(c) if is_line_end(c) => {}
                Some(_) if self.scanner.at_comment() => {}
                _ => return Err(self.scanner.unexpected("\",\", a new line or \"]\" after the value in an array")),
            }
        }
        self.scanner.next();
        Ok(Value::Array(items))
    }

    /// Raw text between parentheses; the closing one is alone on its line.
    fn block(&mut self) -> Result<String, GrammarError> {
        let at = self.scanner.position();
        self.scanner.next();
        let mut text = String::new();
        loop {
            text.push_str(self.scanner.take_while(|c| c != '\n'));
            if self.scanner.next().is_none() {
                let mut error = error_at(at, "this block of text is never closed");
                error.hint = Some("the closing parenthesis stands alone on a line");
                return Err(error);
            }
            text.push('\n');
            let after = self.scanner.rest().strip_prefix(')');
            if after.is_some_and(|after| after.is_empty() || after.starts_with(is_line_end)) {
                self.scanner.next();
                return Ok(text);
            }
        }
    }

    /// Only double quotes have escapes.
    fn quoted(&mut self, quote: char) -> Result<String, GrammarError> {
        let at = self.scanner.position();
        self.scanner.next();
        let text = if quote == '"' {
            self.escaped(|c| c == quote)?
        } else {
            self.scanner.take_while(|c| c != quote).to_owned()
        };
        if self.scanner.eat(quote) { Ok(text) } else { Err(error_at(at, "this quote is never closed")) }
    }

    /// Text up to a character for which `ends` holds, escapes undone. Escaped bytes are joined to characters.
    fn escaped(&mut self, ends: impl Fn(char) -> bool) -> Result<String, GrammarError> {
        let start = self.scanner.position();
        let mut bytes = Vec::new();
        while let Some(c) = self.scanner.peek().filter(|c| !ends(*c)) {
            if c != '\\' {
                bytes.extend_from_slice(self.scanner.take_while(|c| c != '\\' && !ends(c)).as_bytes());
                continue;
            }
            let at = self.scanner.position();
            self.scanner.next();
            bytes.push(match self.scanner.next() {
                Some('t') => b'\t',
                Some('n') => b'\n',
                Some('r') => b'\r',
                Some('"') => b'"',
                Some('\\') => b'\\',
                Some('x') => self.hexadecimal().ok_or_else(|| error_at(at, "\\x needs two hexadecimal digits"))?,
                _ => {
                    let mut error = error_at(at, "only \\xHH, \\t, \\n, \\r, \\\" and \\\\ may follow a backslash");
                    error.hint = Some("in single quotes a backslash means itself");
                    return Err(error);
                }
            });
        }
        String::from_utf8(bytes).map_err(|_| error_at(start, "the bytes written with \\x are not UTF-8 text"))
    }

    fn hexadecimal(&mut self) -> Option<u8> {
        let digits = self.scanner.rest().get(..2).filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()))?;
        self.scanner.next();
        self.scanner.next();
        u8::from_str_radix(digits, 16).ok()
    }

    /// A bare value: number, boolean, variable or text.
    fn word(&mut self, at: Position) -> Result<ValueNode, GrammarError> {
        let ends = |c: char| is_blank(c) || is_line_end(c) || WORD_ENDS.contains(&c);
        let rest = self.scanner.rest();
        let word = &rest[..rest.find(ends).unwrap_or(rest.len())];
        let outcome =
            classify(word).map_err(|(what, hint)| GrammarError { hint: Some(hint), ..error_at(at.clone(), what) })?;
        match outcome {
            Scalar::Text => Ok(ValueNode { value: Value::Text(self.escaped(ends)?), at }),
            Scalar::Value(value) => {
                self.scanner.take_while(|c| !ends(c));
                Ok(ValueNode { value, at })
            }
            Scalar::Variable(name) => {
                self.scanner.take_while(|c| !ends(c));
                self.variable(name, at)
            }
        }
    }

    /// The value of a variable: from the innermost map that has defined it, else from the environment.
    fn variable(&mut self, name: &str, at: Position) -> Result<ValueNode, GrammarError> {
        if let Some(found) = self.scopes.iter_mut().rev().find_map(|map| map.resolve(name)) {
            let (size, node) = (found.size(), found.clone());
            self.spend(size, &at)?;
            return Ok(node);
        }
        let Some(text) = self.progress.sources.environment(name) else {
            let what = format!("variable reference for '{}' on line {} can not be found", name.escape_debug(), at.line);
            let hint = Some("define it above, in this map or an outer one, or in the environment");
            return Err(GrammarError { at: Some(at), what, hint, is_syntax: false });
        };
        if self.expanding.iter().any(|known| known == name) || self.expanding.len() == NESTING_MAX {
            let what = format!("variable reference cycle for '{}'", name.escape_debug());
            return Err(GrammarError { at: Some(at), what, hint: None, is_syntax: false });
        }
        self.environment_value(name, &text, &at)
    }

    /// Value of an environment variable, read as if it stood in the file.
    fn environment_value(&mut self, name: &str, text: &str, at: &Position) -> Result<ValueNode, GrammarError> {
        let mut expanding = std::mem::take(&mut self.expanding);
        expanding.push(name.to_owned());
        let mut inner = Parser {
            scanner: Scanner::new(Arc::from(Path::new(&format!("${name}"))), text, &[]),
            braces: Vec::new(),
            surplus: None,
            scopes: std::mem::take(&mut self.scopes),
            nesting: self.nesting,
            expanding,
            progress: self.progress,
        };
        let depth = inner.scopes.len();
        inner.scanner.skip_blanks();
        let outcome = inner.value().and_then(|node| {
            inner.scanner.skip_lines();
            match inner.scanner.peek() {
                None => Ok(node),
                Some(_) => Err(inner.scanner.unexpected("the end of the variable")),
            }
        });
        inner.scopes.truncate(depth);
        inner.expanding.pop();
        (self.scopes, self.expanding) = (inner.scopes, inner.expanding);
        let mut node = outcome.map_err(|error| {
            let what =
                format!("variable reference for '{name}' on line {} could not be parsed: {}", at.line, error.what);
            GrammarError { at: Some(at.clone()), what, ..error }
        })?;
        node.at = at.clone();
        Ok(node)
    }

    /// The keys of another file. It does not see the variables of this one.
    fn include(&mut self) -> Result<Map, GrammarError> {
        self.scanner.skip_blanks();
        let at = self.scanner.position();
        let name = match self.scanner.peek() {
            Some(quote @ ('"' | '\'')) => self.quoted(quote)?,
            Some(c) if !is_line_end(c) => {
                self.scanner.take_while(|c| !is_blank(c) && !is_line_end(c) && !WORD_ENDS.contains(&c)).to_owned()
            }
            _ => return Err(self.scanner.unexpected("a path after \"include\"")),
        };
        let fail = |what: String| GrammarError {
            at: Some(at.clone()),
            what: format!("error parsing include file '{}', {what}", name.escape_debug()),
            hint: None,
            is_syntax: false,
        };
        let path = self.scanner.file().parent().unwrap_or(Path::new("")).join(&name);
        if self.progress.open.contains(&path) {
            return Err(fail("which includes itself".to_owned()));
        }
        if self.progress.open.len() == INCLUDE_DEPTH_MAX {
            return Err(fail(format!("more than {INCLUDE_DEPTH_MAX} files include each other")));
        }
        self.spend(INCLUDE_COST, &at)?;
        let read = self.progress.sources.read(&path);
        let bytes = read.map_err(|error| fail(format!("open {}: {error}", path.display())))?;
        parse_bytes(&path, &bytes, self.progress)
    }
}
