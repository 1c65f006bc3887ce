// Cases for JetStream with the NATS client in Node: `jetstream.mjs CASE URL [ARGUMENT…]`. Everything else is as in
// `suite.mjs`.
//
// Most cases are played by several at once, each with connections, streams and subjects of its own. So on several
// shards some have their streams where their connections are, and others do not.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";

import { PATIENCE, ascending, ask, numbers, pass, within } from "./common.mjs";

const requireClient = createRequire(join(process.env.CLIENT_DIR, "package.json"));
const { connect, headers, nanos } = requireClient("@nats-io/transport-node");
const { jetstream } = requireClient("@nats-io/jetstream");
const { Kvm } = requireClient("@nats-io/kv");
const { Objm } = requireClient("@nats-io/obj");

const [caseName, url, ...args] = process.argv.slice(2);
const players = ["red", "green", "blue", "grey"];
const connections = [];

const together = {
  async streams(own) {
    const { js, jsm } = await open();
    const [name, subject] = [`${own}-orders`, `${own}.orders`];
    const config = { name, subjects: [`${subject}.*`], description: "what is sold", max_msgs: 6, compression: "s2" };
    const made = await jsm.streams.add(config);
    assert.deepEqual([made.config.subjects, made.config.max_msgs, made.config.compression], [config.subjects, 6, "s2"]);
    assert.equal((await jsm.streams.add(config)).created, made.created, "the same once more changes nothing");
    await refused(10058, jsm.streams.add({ ...config, max_msgs: 7 }));
    await refused(10065, jsm.streams.add({ name: `${own}-others`, subjects: [`${subject}.new`] }));

    await publish(js, `${subject}.new`, [1, 2, 3, 4]);
    await publish(js, `${subject}.paid`, [5, 6, 7, 8]);
    const found = await jsm.streams.info(name, { subjects_filter: ">" });
    assert.deepEqual(found.state.subjects, { [`${subject}.new`]: 2, [`${subject}.paid`]: 4 });
    const updated = await jsm.streams.update(name, { max_msgs: 5, subjects: [`${subject}.*`, `${own}.returns`] });
    assert.deepEqual([updated.state.messages, updated.config.subjects.length], [5, 2]);
    assert.equal(await jsm.streams.find(`${own}.returns`), name);
    assert.deepEqual((await all(jsm.streams.list(`${own}.>`))).map((info) => info.config.name), [name]);
    assert.ok((await all(jsm.streams.names())).includes(name));

    const message = await jsm.streams.getMessage(name, { seq: 4 });
    assert.deepEqual([message.subject, message.string(), message.seq], [`${subject}.new`, "4", 4]);
    assert.equal((await jsm.streams.getMessage(name, { last_by_subj: `${subject}.*` })).seq, 8);
    assert.ok(await jsm.streams.deleteMessage(name, 6));
    assert.equal(await jsm.streams.getMessage(name, { seq: 6 }), null);
    assert.deepEqual((await jsm.streams.info(name, { deleted_details: true })).state.deleted, [6]);

    assert.equal((await jsm.streams.purge(name, { filter: `${subject}.new` })).purged, 1);
    assert.equal((await jsm.streams.purge(name, { seq: 7 })).purged, 1);
    assert.equal((await jsm.streams.purge(name, { keep: 1 })).purged, 1);
    assert.equal((await jsm.streams.purge(name)).purged, 1);
    const { state } = await (await js.streams.get(name)).info();
    assert.deepEqual([state.messages, state.first_seq, state.last_seq], [0, 9, 8]);
    assert.ok(await jsm.streams.delete(name));
    await refused(10059, jsm.streams.info(name));
  },

  async direct_get(own) {
    const { direct, name, subject } = await readable(own);
    assert.equal((await direct.getMessage(name, { seq: 7 })).string(), "7");
    assert.equal((await direct.getMessage(name, { last_by_subj: `${subject}.2` })).seq, 19);
    assert.equal((await direct.getMessage(name, { seq: 8, next_by_subj: `${subject}.1` })).seq, 10);
    assert.equal(await direct.getMessage(name, { seq: 21 }), null);
  },

  async direct_get_batch(own) {
    const { direct, name, subject } = await readable(own);
    const batch = await all(await direct.getBatch(name, { seq: 3, batch: 5 }));
    assert.deepEqual(batch.map((message) => message.seq), [3, 4, 5, 6, 7]);
    const last = await all(await direct.getLastMessagesFor(name, { multi_last: [`${subject}.0`, `${subject}.3`] }));
    assert.deepEqual(last.map((message) => message.seq), [17, 20]);
  },

  async limits(own) {
    const { js, jsm } = await open();
    for (const storage of ["file", "memory"]) {
      const [name, subject] = [`${own}-${storage}`, `${own}.${storage}`];
      const messages = async () => (await jsm.streams.info(name)).state.messages;
      const subjects = [`${subject}.*`];

      // What is old goes.
      const old = await jsm.streams.add({ name, subjects, storage, max_msgs_per_subject: 2 });
      assert.equal(old.config.storage, storage);
      for (const at of numbers(3)) {
        await publish(js, `${subject}.${at}`, numbers(4));
      }
      assert.equal(await messages(), 6);
      await jsm.streams.update(name, { max_bytes: 3000 });
      for (const at of numbers(10)) {
        await js.publish(`${subject}.large${at}`, new Uint8Array(1000));
      }
      assert.equal(await messages(), 2);
      await jsm.streams.update(name, { max_age: nanos(200), duplicate_window: nanos(100) });
      await eventually("all messages are too old", async () => (await messages()) === 0);
      await jsm.streams.delete(name);

      // What is new is refused.
      const limits = { max_msgs: 3, max_msgs_per_subject: 2, max_msg_size: 100 };
      await jsm.streams.add({ name, subjects, storage, ...limits, discard: "new", discard_new_per_subject: true });
      await publish(js, `${subject}.a`, numbers(2));
      await refused(10077, js.publish(`${subject}.a`, "2"));
      await js.publish(`${subject}.b`, "0");
      await refused(10077, js.publish(`${subject}.c`, "0"));
      await refused(10054, js.publish(`${subject}.b`, new Uint8Array(200)));
      assert.equal(await messages(), 3);
    }
  },

  async retention(own) {
    // As a work queue the stream has each message until it is acknowledged.
    const { js, jsm, stream } = await filled(own, 10, { retention: "workqueue" });
    const worker = await consumer(js, jsm, stream, { durable_name: "worker", ack_policy: "explicit" });
    await refused(10099, jsm.consumers.add(stream, { durable_name: "other", ack_policy: "explicit" }));
    for (const message of await taken(worker, 4)) {
      assert.ok(await message.ackAck());
    }
    const { state } = await jsm.streams.info(stream);
    assert.deepEqual([state.messages, state.first_seq], [6, 5]);

    // By interest it has each message until every consumer has acknowledged it.
    const news = `${own}-news`;
    await jsm.streams.add({ name: news, subjects: [`${own}.news`], retention: "interest" });
    await js.publish(`${own}.news`, "nobody wants this");
    assert.equal((await jsm.streams.info(news)).state.messages, 0);
    const readers = [];
    for (const name of ["ann", "bob"]) {
      readers.push(await consumer(js, jsm, news, { durable_name: name, ack_policy: "explicit" }));
    }
    await publish(js, `${own}.news`, numbers(5));
    for (const [reader, left] of [[readers[0], 5], [readers[1], 0]]) {
      for (const message of await taken(reader, 5)) {
        await message.ackAck();
      }
      assert.equal((await jsm.streams.info(news)).state.messages, left);
    }
  },

  async publishing(own) {
    const { js, jsm } = await open();
    const [name, subject] = [`${own}-orders`, `${own}.orders`];
    await jsm.streams.add({ name, subjects: [`${subject}.*`], allow_rollup_hdrs: true, allow_msg_ttl: true });
    const first = await js.publish(`${subject}.a`, "1", { msgID: "first" });
    assert.deepEqual([first.stream, first.seq, first.duplicate], [name, 1, false]);
    const again = await js.publish(`${subject}.a`, "again", { msgID: "first" });
    assert.deepEqual([again.seq, again.duplicate], [1, true]);

    const expect = { lastSequence: 1, lastMsgID: "first", streamName: name };
    assert.equal((await js.publish(`${subject}.b`, "2", { expect })).seq, 2);
    await refused(10071, js.publish(`${subject}.b`, "?", { expect: { lastSequence: 1 } }));
    await refused(10070, js.publish(`${subject}.b`, "?", { expect: { lastMsgID: "first" } }));
    await refused(10060, js.publish(`${subject}.b`, "?", { expect: { streamName: "another" } }));
    assert.equal((await js.publish(`${subject}.a`, "3", { expect: { lastSubjectSequence: 1 } })).seq, 3);
    await refused(10071, js.publish(`${subject}.a`, "4", { expect: { lastSubjectSequence: 1 } }));
    const ofOthers = { lastSubjectSequence: 3, lastSubjectSequenceSubject: `${subject}.*` };
    assert.equal((await js.publish(`${subject}.c`, "4", { expect: ofOthers })).seq, 4);

    const acks = await Promise.all(numbers(500).map((at) => js.publish(`${subject}.c`, `${at}`)));
    assert.deepEqual(acks.map((ack) => ack.seq), numbers(500).map((at) => at + 5));
    await js.publish(`${subject}.c`, "the sum", { headers: headed("Nats-Rollup", "sub") });
    assert.equal((await jsm.streams.info(name)).state.messages, 4);
    await js.publish(`${subject}.c`, "all", { headers: headed("Nats-Rollup", "all") });
    assert.equal((await jsm.streams.info(name)).state.messages, 1);
    await js.publish(`${subject}.soon`, "gone soon", { ttl: "1s" });
    await eventually("the message is gone", async () => (await jsm.streams.info(name)).state.messages === 1);
    await assert.rejects(js.publish(`${own}.nowhere`, "?"), /JetStreamNotEnabled/);
  },

  async republishing(own) {
    const { connection, js, jsm } = await open();
    const [name, subject] = [`${own}-orders`, `${own}.orders`];
    const heard = entriesOf(connection.subscribe(`${own}.heard.>`));
    const subject_transform = { src: `${subject}.*`, dest: `${own}.kept.$1` };
    const republish = { src: `${own}.kept.*`, dest: `${own}.heard.$1` };
    const { config } = await jsm.streams.add({ name, subjects: [`${subject}.*`], subject_transform, republish });
    assert.deepEqual([config.subject_transform, config.republish], [subject_transform, republish]);
    await js.publish(`${subject}.new`, "1", { headers: headed("kind", "test") });
    const [message] = await first(heard, 1);
    assert.deepEqual([message.subject, message.string()], [`${own}.heard.new`, "1"]);
    const said = ["kind", "Nats-Stream", "Nats-Subject"].map((header) => message.headers.get(header));
    assert.deepEqual(said, ["test", name, `${own}.kept.new`]);
    assert.equal((await jsm.streams.getMessage(name, { seq: 1 })).subject, `${own}.kept.new`);
  },

  async counters(own) {
    const { js, jsm } = await open();
    const [name, subject] = [`${own}-sold`, `${own}.sold`];
    await jsm.streams.add({ name, subjects: [`${subject}.*`], allow_msg_counter: true, allow_direct: true });
    const add = (js, step) => js.publish(`${subject}.tea`, "", { headers: headed("Nats-Incr", step) });
    for (const [step, val] of [["5", "5"], ["+2", "7"], ["-10", "-3"]]) {
      assert.equal((await add(js, step)).val, val);
    }
    await refused(10169, js.publish(`${subject}.tea`));
    const others = await Promise.all(numbers(3).map(() => open()));
    await Promise.all(numbers(60).map((at) => add(others[at % 3].js, "1")));
    const last = await jsm.direct.getMessage(name, { last_by_subj: `${subject}.tea` });
    assert.deepEqual(last.json(), { val: "57" });
  },

  async batches(own) {
    const { js, jsm } = await open();
    const [name, subject] = [`${own}-orders`, `${own}.orders`];
    await jsm.streams.add({ name, subjects: [`${subject}.*`], allow_atomic: true });
    const batch = await js.startBatch(`${subject}.new`, "1");
    numbers(98).forEach((at) => batch.add(`${subject}.new`, `${at + 2}`));
    await batch.add(`${subject}.new`, "100", { ack: true });
    assert.equal((await jsm.streams.info(name)).state.messages, 0);
    const ack = await batch.commit(`${subject}.new`, "101");
    assert.deepEqual([ack.seq, ack.batch, ack.count], [101, batch.id, 101]);
    assert.equal((await jsm.streams.getMessage(name, { seq: 100 })).string(), "100");
    await jsm.streams.update(name, { allow_atomic: false });
    await refused(10174, js.startBatch(`${subject}.new`, "1"));
  },

  async schedules(own) {
    const { js, jsm } = await open();
    const name = `${own}-plans`;
    await jsm.streams.add({ name, subjects: [`${own}.plans.*`], allow_msg_schedules: true });
    const reader = await consumer(js, jsm, name, { filter_subject: `${own}.plans.due` });
    const due = new Date(Date.now() + 1000);
    const schedule = { specification: due, target: `${own}.plans.due` };
    await js.publish(`${own}.plans.tea`, "drink tea", { schedule });
    const [message] = await taken(reader, 1);
    assert.deepEqual([message.string(), message.headers.get("Nats-Scheduler")], ["drink tea", `${own}.plans.tea`]);
    assert.ok(Date.now() >= due.getTime());
    await eventually("the plan is gone", async () => (await jsm.streams.info(name)).state.messages === 1);
  },

  async priority_groups(own) {
    const { js, jsm, stream } = await filled(own, 6);
    const group = { ack_policy: "explicit", priority_groups: ["all"] };
    const helped = { ...group, durable_name: "helped", priority_policy: "overflow" };
    const helper = await consumer(js, jsm, stream, helped);
    const overflow = { max_messages: 2, expires: PATIENCE, group: "all", min_pending: 5 };
    assert.deepEqual((await all(await helper.fetch(overflow))).map(number), [1, 2]);
    const rest = { max_messages: 4, expires: PATIENCE, group: "all" };
    assert.deepEqual((await all(await helper.fetch(rest))).map(number), [3, 4, 5, 6]);

    // One gets everything until it is let go; then the other does.
    const single = { ...group, durable_name: "single", priority_policy: "pinned_client" };
    const seen = [[], []];
    const clients = [await consumer(js, jsm, stream, single), await js.consumers.get(stream, "single")];
    for (const [at, client] of clients.entries()) {
      const callback = (message) => (seen[at].push(number(message)), message.ack());
      await client.consume({ max_messages: 10, expires: 2000, group: "all", callback });
      await eventually("the first one has all", async () => seen[0].length === 6);
    }
    await publish(js, `${own}.orders.new`, [7, 8]);
    await eventually("they have come", async () => seen.flat().length === 8);
    assert.deepEqual(seen, [[1, 2, 3, 4, 5, 6, 7, 8], []]);
    await jsm.consumers.unpin(stream, "single", "all");
    await publish(js, `${own}.orders.new`, [9]);
    await eventually("the next one has come", async () => seen.flat().length === 9);
    const { priority_groups } = await jsm.consumers.info(stream, "single");
    assert.ok(priority_groups[0].pinned_client_id);
  },

  async pull(own) {
    const { js, jsm, stream } = await filled(own, 100);
    const reader = await consumer(js, jsm, stream, { durable_name: "reader", ack_policy: "explicit" });
    const first = await reader.next({ expires: PATIENCE });
    const { info } = first;
    assert.deepEqual([info.stream, info.consumer, info.deliveryCount, info.pending], [stream, "reader", 1, 99]);
    assert.deepEqual([first.seq, info.deliverySequence, first.subject], [1, 1, `${own}.orders.new`]);
    first.ack();
    const some = await all(await reader.fetch({ max_messages: 9, expires: PATIENCE }));
    assert.deepEqual(some.map(number), numbers(9).map((at) => at + 2));
    some.forEach((message) => message.ack());
    const few = [];
    const limited = await reader.fetch({ max_bytes: 1000, expires: PATIENCE });
    const isFull = /message size exceeds maxbytes/;
    await assert.rejects(all(limited, (message) => (few.push(message), message.ack())), isFull);
    assert.ok(few.length > 0 && few.length < 30, `${few.length} messages of 1000 bytes`);

    // One request after the other, while more comes.
    const seen = [];
    const messages = await reader.consume({ max_messages: 20, expires: 2000, idle_heartbeat: 500 });
    const publishing = publish(js, `${own}.orders.new`, numbers(100).map((at) => at + 101));
    for await (const message of messages) {
      seen.push(number(message));
      message.ack();
      if (number(message) === 200) {
        break;
      }
    }
    await publishing;
    assert.deepEqual(seen, numbers(190 - few.length).map((at) => at + 11 + few.length));
    await eventually("all is acknowledged", async () => (await reader.info()).ack_floor.stream_seq === 200);
    assert.equal(await reader.next({ expires: 1000 }), null);
    await refused(10014, js.consumers.get(stream, "nobody"));
  },

  async push(own) {
    const { js, jsm, stream } = await filled(own, 20);
    const config = { ack_policy: "explicit", deliver_subject: `${own}.deliver` };
    const watched = { idle_heartbeat: nanos(500), flow_control: true };
    await jsm.consumers.add(stream, { ...config, ...watched, durable_name: "pushed" });
    const pushed = await js.consumers.getPushConsumer(stream, "pushed");
    const messages = await pushed.consume();
    const publishing = publish(js, `${own}.orders.new`, numbers(5).map((at) => at + 21));
    assert.deepEqual((await first(entriesOf(messages), 25)).map(number), numbers(25).map((at) => at + 1));
    await publishing;
    await eventually("all is acknowledged", async () => (await pushed.info()).ack_floor.stream_seq === 25);
    assert.ok((await pushed.info()).push_bound);

    // The members of a group share.
    const group = { deliver_subject: `${own}.packers`, deliver_group: "packers" };
    await jsm.consumers.add(stream, { ...config, ...group, durable_name: "packers" });
    const shares = [];
    for (const connection of await Promise.all(numbers(3).map(open))) {
      const member = await connection.js.consumers.getPushConsumer(stream, "packers");
      await member.consume({ callback: (message) => (shares.push(number(message)), message.ack()) });
    }
    await publish(js, `${own}.orders.new`, [26]);
    await eventually("each message is with a member", async () => shares.length === 26);
    assert.deepEqual(ascending(shares), numbers(26).map((at) => at + 1));
  },

  async ordered(own) {
    const { js, jsm, stream } = await filled(own, 0);
    const payload = new Uint8Array(20_000);
    await Promise.all(numbers(300).map(() => js.publish(`${own}.orders.new`, payload)));
    const expected = numbers(300).map((at) => at + 1);
    const pulled = await js.consumers.get(stream);
    const messages = entriesOf(await pulled.consume({ max_messages: 50, expires: 1000 }));
    const begun = await first(messages, 150);
    // The client makes another consumer when its own has gone, and goes on where it was.
    await jsm.consumers.delete(stream, (await pulled.info(true)).name);
    const rest = await first(messages, 150);
    assert.deepEqual([...begun, ...rest].map((message) => message.seq), expected);
    const pushed = await (await js.consumers.getPushConsumer(stream)).consume();
    assert.deepEqual((await first(entriesOf(pushed), 300)).map((message) => message.seq), expected);
  },

  async acknowledgements(own) {
    const { js, jsm, stream } = await filled(own, 10);
    const made = (name, config) => consumer(js, jsm, stream, { durable_name: name, ack_policy: "explicit", ...config });

    const explicit = await made("explicit", { max_ack_pending: 4 });
    const open = await taken(explicit, 4);
    assert.equal(await explicit.next({ expires: 1000 }), null, "not more than may be open");
    await open[0].ackAck();
    open[1].nak();
    open[2].nak(100);
    open[3].term("broken");
    const deliveries = {};
    while (Object.keys(deliveries).length < 4) {
      const [message] = await taken(explicit, 1);
      deliveries[number(message)] = message.info.deliveryCount;
    }
    assert.deepEqual(deliveries, { 2: 2, 3: 2, 5: 1, 6: 1 });

    // Without a word the message comes again when its time is over; while there is progress it does not.
    const silent = await made("silent", { ack_wait: nanos(300), max_ack_pending: 1 });
    assert.equal((await taken(silent, 1))[0].info.deliveryCount, 1);
    const [working] = await taken(silent, 1);
    assert.equal(working.info.deliveryCount, 2);
    const progress = setInterval(() => working.working(), 50);
    assert.equal(await silent.next({ expires: 1000 }), null);
    clearInterval(progress);
    assert.ok(await working.ackAck());

    const everything = await made("all", { ack_policy: "all" });
    await (await taken(everything, 7))[6].ackAck();
    assert.equal((await everything.info()).ack_floor.stream_seq, 7);
    const none = await made("none", { ack_policy: "none" });
    await taken(none, 10);
    assert.equal((await none.info()).num_ack_pending, 0);

    const backoff = await made("backoff", { max_deliver: 3, backoff: [nanos(100), nanos(200)], opt_start_seq: 10,
      deliver_policy: "by_start_sequence" });
    const counts = [];
    for (let at = 0; at < 3; at += 1) {
      counts.push((await taken(backoff, 1))[0].info.deliveryCount);
    }
    assert.deepEqual(counts, [1, 2, 3]);
    assert.equal(await backoff.next({ expires: 1000 }), null);
  },

  async selections(own) {
    const { js, jsm, stream } = await filled(own, 5, {}, "a");
    await publish(js, `${own}.orders.b`, [6, 7, 8, 9, 10]);
    const middle = (await jsm.streams.getMessage(stream, { seq: 6 })).timestamp;
    await publish(js, `${own}.orders.c`, [11, 12, 13, 14, 15]);
    const given = async (config) => {
      const some = await consumer(js, jsm, stream, { name: "some", inactive_threshold: nanos(60_000), ...config });
      const { num_pending: pending } = await some.info();
      const found = pending ? (await taken(some, pending)).map(number) : [];
      await some.delete();
      return found;
    };
    const upto = (from, to) => numbers(to - from + 1).map((at) => at + from);
    assert.deepEqual(await given({ deliver_policy: "all" }), upto(1, 15));
    assert.deepEqual(await given({ deliver_policy: "last" }), [15]);
    assert.deepEqual(await given({ deliver_policy: "new" }), []);
    assert.deepEqual(await given({ deliver_policy: "by_start_sequence", opt_start_seq: 13 }), [13, 14, 15]);
    assert.deepEqual(await given({ deliver_policy: "by_start_time", opt_start_time: middle }), upto(6, 15));
    const lastOfEach = { deliver_policy: "last_per_subject", filter_subject: `${own}.orders.*` };
    assert.deepEqual(await given(lastOfEach), [5, 10, 15]);
    const filters = { filter_subjects: [`${own}.orders.a`, `${own}.orders.c`] };
    assert.deepEqual(await given(filters), [...upto(1, 5), ...upto(11, 15)]);

    const heads = await consumer(js, jsm, stream, { headers_only: true, name: "heads" });
    const [message] = await taken(heads, 1);
    assert.deepEqual([message.data.length, message.headers.get("Nats-Msg-Size")], [0, "1"]);
  },

  async consumers(own) {
    const { js, jsm, stream } = await filled(own, 10);
    const kept = { durable_name: "kept", ack_policy: "explicit", description: "one" };
    const made = await jsm.consumers.add(stream, kept);
    assert.deepEqual([made.name, made.num_pending, made.config.ack_wait], ["kept", 10, nanos(30_000)]);
    const updated = await jsm.consumers.update(stream, "kept", { description: "another", ack_wait: nanos(20_000) });
    assert.deepEqual([updated.config.description, updated.config.ack_wait], ["another", nanos(20_000)]);
    await refused(10148, jsm.consumers.add(stream, kept));
    await jsm.consumers.add(stream, { name: "brief", ack_policy: "none", inactive_threshold: nanos(200) });
    const names = async () => (await all(jsm.consumers.list(stream))).map((info) => info.name).sort();
    assert.deepEqual(await names(), ["brief", "kept"]);
    await eventually("the unused one is gone", async () => (await names()).length === 1);
    await refused(10014, jsm.consumers.info(stream, "brief"));

    // Who waits is told when the consumer ends.
    const waiting = await (await js.consumers.get(stream, "kept")).consume({ abort_on_missing_resource: true });
    const messages = entriesOf(waiting);
    await first(messages, 10);
    assert.ok(await jsm.consumers.delete(stream, "kept"));
    await within("the end of the iterator", assert.rejects(messages.next(), /consumer deleted/));
    await refused(10014, jsm.consumers.delete(stream, "kept"));
  },

  async advisories(own) {
    const { connection, js, jsm, stream } = await filled(own, 4);
    const seen = [];
    (async () => {
      for await (const { kind, data } of jsm.advisories()) {
        if (data.stream === stream) {
          seen.push(`${kind} ${data.stream_seq ?? data.action}`);
        }
      }
    })();
    const metrics = [];
    const callback = (_, message) => metrics.push(message.json());
    connection.subscribe(`$JS.EVENT.METRIC.CONSUMER.ACK.${stream}.*`, { callback });
    const config = { durable_name: "measured", ack_policy: "explicit", sample_freq: "100%", max_deliver: 1 };
    const measured = await consumer(js, jsm, stream, { ...config, ack_wait: nanos(200) });
    const messages = await taken(measured, 3);
    messages[1].term("broken");
    assert.ok(await messages[0].ackAck());
    // The last one is given up when somebody asks for more.
    const given = ["consumer_action create", "max_deliver 3", "terminated 2"];
    await eventually("all advisories have come", async () => {
      await measured.next({ expires: 1000 });
      return given.every((advisory) => seen.includes(advisory));
    });
    assert.deepEqual(metrics.map((metric) => [metric.stream_seq, metric.deliveries]), [[1, 1]]);
    assert.ok(metrics[0].ack_time > 0 && metrics[0].ack_time < nanos(PATIENCE));
  },

  async key_value(own) {
    const { connection, jsm } = await open();
    const kvm = new Kvm(connection);
    for (const allow_direct of [false, true]) {
      const name = `${own}-${allow_direct}`;
      const bucket = await kvm.create(name, { history: 5, description: "colours", allow_direct, compression: true });
      assert.equal(await bucket.create("sky", "blue"), 1);
      await refused(10071, bucket.create("sky", "grey"));
      assert.equal(await bucket.put("sky", "red"), 2);
      assert.equal(await bucket.update("sky", "black", 2), 3);
      await refused(10071, bucket.update("sky", "green", 2));
      const entry = await bucket.get("sky");
      assert.deepEqual([entry.string(), entry.revision, entry.operation], ["black", 3, "PUT"]);
      assert.equal((await bucket.get("sky", { revision: 1 })).string(), "blue");
      assert.equal(await bucket.get("sea"), null);
      assert.deepEqual((await all(await bucket.history({ key: "sky" }))).map(text), ["blue", "red", "black"]);

      await bucket.delete("sky");
      assert.equal((await bucket.get("sky")).operation, "DEL");
      assert.equal(await bucket.create("sky", "white"), 5, "a deleted key can be made again");
      await bucket.put("fields.wheat", "yellow");
      assert.deepEqual((await all(await bucket.keys())).sort(), ["fields.wheat", "sky"]);
      assert.deepEqual(await all(await bucket.keys("fields.*")), ["fields.wheat"]);
      await refused(10071, bucket.delete("sky", { previousSeq: 1 }));
      await bucket.purge("sky");
      assert.deepEqual((await all(await bucket.history({ key: "sky" }))).map((e) => e.operation), ["PURGE"]);
      const status = await bucket.status();
      assert.deepEqual([status.bucket, status.history, status.values, status.compression], [name, 5, 2, true]);
      assert.ok((await all(kvm.list())).some((found) => found.bucket === name));
      assert.equal((await (await kvm.open(name)).get("fields.wheat")).string(), "yellow");
      assert.ok(await bucket.destroy());
      await refused(10059, jsm.streams.info(`KV_${name}`));
    }
  },

  async key_value_watch(own) {
    const { connection } = await open();
    const bucket = await new Kvm(connection).create(own, { history: 3 });
    const everything = await bucket.watch();
    for (const [key, value] of [["a.x", "1"], ["a.y", "2"], ["b", "3"], ["a.x", "4"]]) {
      await bucket.put(key, value);
    }
    await bucket.delete("b");
    const next = async (entries, count) =>
      (await first(entriesOf(entries), count)).map((entry) => `${entry.key} ${entry.operation} ${entry.string()}`);
    const history = ["a.x PUT 1", "a.y PUT 2", "b PUT 3", "a.x PUT 4", "b DEL "];
    assert.deepEqual(await next(everything, 5), history);
    const last = [history[1], history[3], history[4]];
    assert.deepEqual(await next(await bucket.watch(), 3), last);
    assert.deepEqual(await next(await bucket.watch({ include: "history" }), 5), history);
    assert.deepEqual(await next(await bucket.watch({ ignoreDeletes: true }), 2), last.slice(0, 2));
    assert.deepEqual(await next(await bucket.watch({ resumeFromRevision: 4 }), 2), history.slice(3));
    assert.deepEqual(await next(await bucket.watch({ key: "a.x", headers_only: true }), 1), ["a.x PUT "]);
    const updates = await bucket.watch({ include: "updates", key: ["a.*", "b"] });
    await bucket.put("c", "5");
    await bucket.put("a.z", "6");
    assert.deepEqual(await next(updates, 1), ["a.z PUT 6"]);
  },

  async key_value_expiry(own) {
    const { connection } = await open();
    const bucket = await new Kvm(connection).create(own, { ttl: 1000 });
    assert.equal((await bucket.status()).ttl, 1000);
    await bucket.put("brief", "1");
    assert.equal((await bucket.get("brief")).string(), "1");
    await eventually("the entry has expired", async () => (await bucket.get("brief")) === null);
  },

  async key_value_markers(own) {
    const { connection, jsm } = await open();
    const bucket = await new Kvm(connection).create(own, { markerTTL: 1000 });
    assert.equal((await bucket.status()).markerTTL, 1000);
    const changes = entriesOf(await bucket.watch());
    await bucket.create("brief", "1", "1s");
    const seen = (await first(changes, 2)).map((entry) => [entry.key, entry.string(), entry.operation]);
    assert.deepEqual(seen, [["brief", "1", "PUT"], ["brief", "", "PURGE"]]);
    // The marker goes as well, and so does that of a purge.
    await bucket.put("purged", "2");
    await bucket.purge("purged", { ttl: "1s" });
    const state = async () => (await jsm.streams.info(`KV_${own}`)).state;
    await eventually("nothing is left", async () => (await state()).messages === 0);
    assert.equal((await state()).last_seq, 4);
  },

  async object_store(own) {
    const { connection, jsm } = await open();
    const objm = new Objm(connection);
    const store = await objm.create(own, { description: "pictures", storage: "file" });
    const watcher = await store.watch({ includeHistory: true });
    const content = Uint8Array.from(numbers(384_000), (at) => at % 251);
    const meta = { name: "large", description: "a test", options: { max_chunk_size: 10_000 }, metadata: { kind: "png" } };
    const info = await store.put(meta, new Blob([content]).stream());
    assert.deepEqual([info.size, info.chunks, info.metadata], [content.length, 39, { kind: "png" }]);
    assert.deepEqual(await store.getBlob("large"), content);
    const { data, error } = await store.get("large");
    assert.equal((await new Response(data).arrayBuffer()).byteLength, content.length);
    assert.ok(!(await error));
    assert.equal(await store.getBlob("missing"), null);
    await store.putBlob({ name: "small" }, new Uint8Array(10));
    assert.deepEqual((await first(entriesOf(watcher), 2)).map(({ name }) => name), ["large", "small"]);

    // Another content takes the place of the first; nothing of that is left.
    await store.putBlob({ name: "large" }, new Uint8Array(5));
    assert.equal((await store.getBlob("large")).length, 5);
    assert.equal((await jsm.streams.info(`OBJ_${own}`)).state.messages, 4);
    await store.update("small", { name: "tiny", description: "changed" });
    assert.equal((await store.info("tiny")).description, "changed");

    // Links lead to objects and to other stores.
    await store.link("alias", await store.info("large"));
    assert.equal((await store.getBlob("alias")).length, 5);
    const other = await objm.create(`${own}-other`, { storage: "memory" });
    assert.equal((await store.linkStore("others", other)).options.link.bucket, `${own}-other`);
    assert.deepEqual((await store.list()).map(({ name }) => name).sort(), ["alias", "large", "others", "tiny"]);

    assert.equal((await store.delete("tiny")).purged, 1);
    assert.equal(await store.getBlob("tiny"), null);
    assert.ok((await store.info("tiny")).deleted);
    assert.ok((await store.seal()).sealed);
    await refused(10109, store.putBlob({ name: "late" }, new Uint8Array(5)));
    assert.equal((await store.getBlob("large")).length, 5);
    assert.ok((await all(objm.list())).some(({ bucket }) => bucket === own));
    assert.ok(await store.destroy());
  },
};

const alone = {
  /** The argument says how the server ends: `kill` or `stop`. */
  async restart() {
    const everyone = [];
    for (const own of players) {
      const { js, jsm, stream } = await filled(own, 10);
      await js.publish(`${own}.orders.new`, "11", { msgID: "eleventh" });
      const durable = { durable_name: "kept", ack_policy: "explicit", ack_wait: nanos(1000) };
      const kept = await consumer(js, jsm, stream, durable);
      for (const message of (await taken(kept, 11)).slice(0, 6)) {
        assert.ok(await message.ackAck());
      }
      // These live through it.
      const ordered = entriesOf(await (await js.consumers.get(stream)).consume({ max_messages: 5, expires: 1000 }));
      await first(ordered, 11);
      everyone.push({ own, js, kept, ordered });
    }
    await ask(args[0]);
    await ask("start");
    for (const { own, js, kept, ordered } of everyone) {
      const publishing = () => js.publish(`${own}.orders.new`, "11", { msgID: "eleventh", timeout: 500 });
      const again = await within("an answer of the new server", retried(publishing));
      assert.deepEqual([again.seq, again.duplicate], [11, true]);
      assert.equal((await js.publish(`${own}.orders.new`, "12")).seq, 12);
      // Others may have come a second time before they were acknowledged.
      const missing = new Set([7, 8, 9, 10, 11, 12]);
      for await (const message of await kept.consume()) {
        missing.delete(number(message));
        assert.ok(await message.ackAck());
        if (missing.size === 0) {
          break;
        }
      }
      assert.deepEqual((await first(ordered, 1)).map(number), [12]);
    }
  },

  async domain() {
    const { connection, js } = await open();
    const ofDomain = await jetstream(connection, { domain: "hub" }).jetstreamManager();
    await ofDomain.streams.add({ name: "orders", subjects: ["orders"] });
    assert.deepEqual(await js.publish("orders", "1"), { stream: "orders", domain: "hub", seq: 1, duplicate: false });
    assert.equal((await ofDomain.streams.getMessage("orders", { seq: 1 })).string(), "1");
    await assert.rejects(jetstream(connection, { domain: "another" }).jetstreamManager());
  },

  async accounts() {
    const ann = await open({ user: "ann", pass: "a" });
    const bob = await open({ user: "bob", pass: "b" });
    const guest = await open();
    await ann.jsm.streams.add({ name: "orders", subjects: ["orders"] });
    await bob.jsm.streams.add({ name: "orders", subjects: ["orders", "more"] });
    await ann.js.publish("orders", "of ann");
    assert.equal((await bob.jsm.streams.info("orders")).state.messages, 0);
    // Who has no name is ann's guest.
    assert.equal((await guest.jsm.streams.getMessage("orders", { seq: 1 })).string(), "of ann");
    assert.equal((await ann.jsm.getAccountInfo()).streams, 1);
    await bob.jsm.streams.delete("orders");
    assert.equal((await bob.jsm.getAccountInfo()).streams, 0);
    assert.equal((await guest.js.publish("orders", "of a guest")).seq, 2);
  },

  /** The URL names all servers of a cluster, with commas between them. */
  async failover() {
    const { js, jsm } = await open({ servers: url.split(",") });
    await jsm.streams.add({ name: "orders", num_replicas: 3 });
    const kept = await consumer(js, jsm, "orders", { durable_name: "c", ack_policy: "explicit", ack_wait: nanos(1000) });
    const wanted = numbers(40).map((at) => at + 1);
    const faults = { 15: "kill the leader", 30: "step down" };
    const work = async () => {
      const missing = new Set(wanted);
      for await (const message of await kept.consume({ max_messages: 5, expires: 1000 })) {
        assert.equal(number(message), message.seq);
        missing.delete(message.seq);
        message.ack();
        if (missing.size === 0) {
          break;
        }
      }
      assert.equal(missing.size, 0);
    };
    const worker = work();
    for (const value of wanted) {
      if (faults[value]) {
        await ask(faults[value]);
      }
      const ack = await retried(() => js.publish("orders", `${value}`, { msgID: `${value}`, timeout: 1000 }));
      assert.equal(ack.seq, value);
    }
    await worker;
  },

  /** Publishes, gets, watches and works while the leaders of the stream S change, and repeats no request. */
  async handovers() {
    const { js, jsm } = await open();
    const config = { durable_name: "worker", ack_policy: "explicit", ack_wait: nanos(3_600_000), max_ack_pending: 1 };
    const worker = await consumer(js, jsm, "S", config);
    const watcher = await (await js.consumers.get("S")).consume();
    const changes = ask("change the leaders").then(() => watcher.stop());
    let seq = 0;
    const work = async () => {
      const [job, ack] = await Promise.all([worker.next({ expires: PATIENCE }), js.publish("S", "job")]);
      const last = await jsm.direct.getMessage("S", { last_by_subj: "S" });
      assert.deepEqual([ack.seq, last.seq, job.seq, job.info.deliverySequence], Array(4).fill(++seq));
      job.ack();
    };
    await work();
    for await (const message of watcher) {
      assert.deepEqual([message.seq, message.info.deliverySequence], [seq, seq]);
      await work();
    }
    await changes;
  },

  /** Its heartbeats are too rare to tell it that the leader has died with its request. */
  async lost_pull() {
    const { connection, js } = await open();
    const worker = await js.consumers.get("S", "w");
    await ask("freeze");
    const jobs = await worker.consume({ expires: 600_000, idle_heartbeat: 30_000 });
    await connection.flush();
    await ask("kill");
    const timer = setTimeout(() => jobs.stop(), PATIENCE);
    const { value: job } = await jobs[Symbol.asyncIterator]().next();
    clearTimeout(timer);
    assert.equal(job?.seq, 1);
  },
};

async function open(login = {}) {
  const connection = await connect({ servers: url, maxReconnectAttempts: -1, reconnectTimeWait: 20, ...login });
  connections.push(connection);
  const js = jetstream(connection, { timeout: PATIENCE });
  return { connection, js, jsm: await js.jetstreamManager() };
}

/** A stream with the messages `1`, `2` and so on. */
async function filled(own, count, config = {}, subject = "new") {
  const { connection, js, jsm } = await open();
  const stream = `${own}-orders`;
  await jsm.streams.add({ name: stream, subjects: [`${own}.orders.>`], ...config });
  await publish(js, `${own}.orders.${subject}`, numbers(count).map((at) => at + 1));
  return { connection, js, jsm, stream };
}

/** A stream that can be read directly, with five messages on each of four subjects. */
async function readable(own) {
  const { js, jsm } = await open();
  const [name, subject] = [`${own}-orders`, `${own}.orders`];
  await jsm.streams.add({ name, subjects: [`${subject}.*`], allow_direct: true });
  for (const at of numbers(20)) {
    await js.publish(`${subject}.${at % 4}`, `${at + 1}`);
  }
  return { direct: jsm.direct, name, subject };
}

async function publish(js, subject, values) {
  for (const value of values) {
    await js.publish(subject, `${value}`);
  }
}

async function consumer(js, jsm, stream, config) {
  const { name } = await jsm.consumers.add(stream, { ack_policy: "none", ...config });
  return js.consumers.get(stream, name);
}

/** Exactly so many messages, in as many requests as it takes. */
async function taken(from, count) {
  const messages = [];
  while (messages.length < count) {
    messages.push(...(await all(await from.fetch({ max_messages: count - messages.length, expires: PATIENCE }))));
  }
  return messages;
}

/** What an iterator gives can be taken little by little: this is asked for more than once. */
const entriesOf = (iterator) => iterator[Symbol.asyncIterator]();

async function first(entries, count) {
  const found = [];
  while (found.length < count) {
    const { value, done } = await within(`number ${found.length + 1} of ${count}`, entries.next());
    assert.ok(!done, `the iterator ended after ${found.length}`);
    value.ack?.();
    found.push(value);
  }
  return found;
}

async function all(iterator, take = () => {}) {
  const found = [];
  for await (const value of iterator) {
    take(value);
    found.push(value);
  }
  return found;
}

/** The call fails with this error code of the server. */
async function refused(code, call) {
  await assert.rejects(call, (error) => {
    assert.equal(error.code, code, `${error}`);
    return true;
  });
}

async function retried(call) {
  for (;;) {
    try {
      return await call();
    } catch {
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
  }
}

async function eventually(what, condition) {
  const deadline = Date.now() + PATIENCE;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `waited in vain until ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

function headed(name, value) {
  const made = headers();
  made.set(name, value);
  return made;
}

const text = (entry) => entry.string();
const number = (message) => Number(message.string());

await (alone[caseName]?.() ?? Promise.all(players.map((own) => together[caseName](own))));
await Promise.all(connections.map((connection) => connection.close()));
pass(caseName);
// Iterators that are not at their end keep timers.
process.exit();
