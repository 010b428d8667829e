// Tests what the router learns from a client's messages, so that it can move the session to another server: whether the
// session is idle, and which statements leave state behind. PostgreSQL cannot list all such state, so the parser takes
// notes of it.
import { assertEquals } from "@std/assert";
import { bytesOfRawText, encodeRawMessage } from "../../../../pg/protocol/mod.ts";
import { BackendParser } from "./backend_parser.ts";
import { FrontendParser } from "./frontend_parser.ts";

const CHUNK_SIZES = [1, 7, 100_000];
/** A longer unnamed statement is truncated. */
const MAX_UNNAMED_BYTES = 32 * 1024;
/** A longer statement is scanned in several parts. */
const SCAN_BYTES = 64 * 1024;
/** Longer than {@linkcode SCAN_BYTES}. */
const LONG_TEXT = "x".repeat(70_000);

function inChunks(text: string, size: number, parse: (bytes: Uint8Array) => void): void {
  for (let at = 0; at < text.length; at += size) parse(bytesOfRawText(text.slice(at, at + size)));
}

/** Encodes messages by their types. Their bodies do not matter, except for the status in ReadyForQuery. */
function messagesOf(types: string): string {
  return [...types].map((type) => encodeRawMessage(type, "I")).join("");
}

// What a client sends.
const QUERY = { client: messagesOf("Q") };
const PARSE_DESCRIBE_FLUSH = { client: messagesOf("PDH") };
const PARSE_BIND_EXECUTE = { client: messagesOf("PBE") };
const BIND_EXECUTE = { client: messagesOf("BE") };
const SYNC = { client: messagesOf("S") };
const COPY_DATA = { client: messagesOf("dd") };
const COPY_DONE = { client: messagesOf("c") };
// What a server sends.
const PARSED = { server: messagesOf("1") };
const BOUND = { server: messagesOf("2") };
const DESCRIBED = { server: messagesOf("t") };
const COPY_IN = { server: messagesOf("G") };
const COMPLETE = { server: messagesOf("C") };
const ERROR = { server: messagesOf("E") };
const READY = { server: messagesOf("Z") };
const READY_IN_TRANSACTION = { server: encodeRawMessage("Z", "T") };

type Traffic = readonly { client?: string; server?: string }[];

/** Joins consecutive messages from one side, as they would arrive together. In each turn, the client speaks first. */
function groupIntoTurns(traffic: Traffic): { client: string; server: string }[] {
  let turn = { client: "", server: "" };
  const turns = [turn];
  for (const { client = "", server = "" } of traffic) {
    if (client && turn.server) {
      turn = { client: "", server: "" };
      turns.push(turn);
    }
    turn.client += client;
    turn.server += server;
  }
  return turns;
}

/** Asserts the state of a session that has logged in and then had this traffic, in chunks of every size. */
function assertStateAfter(traffic: Traffic, expected: "idle" | "busy"): void {
  for (const size of CHUNK_SIZES) {
    const frontend = new FrontendParser();
    const backend = new BackendParser();
    for (const { client, server } of groupIntoTurns([READY, ...traffic])) {
      inChunks(client, size, (bytes) => frontend.parse(bytes, bytes.length));
      inChunks(server, size, (bytes) => {
        backend.parse(bytes, bytes.length);
        frontend.discountCopySyncs(backend);
      });
    }
    assertEquals(frontend.isIdle(backend) ? "idle" : "busy", expected, `in chunks of ${size}`);
  }
}

Deno.test("a session is idle after its login", () => {
  assertStateAfter([], "idle");
});

Deno.test("a session is busy until its query is answered", () => {
  assertStateAfter([QUERY], "busy");
  assertStateAfter([QUERY, COMPLETE, READY], "idle");
});

Deno.test("a session is busy in a transaction", () => {
  assertStateAfter([QUERY, COMPLETE, READY_IN_TRANSACTION], "busy");
});

Deno.test("a session is busy after a request without Sync", () => {
  assertStateAfter([PARSE_DESCRIBE_FLUSH, PARSED, DESCRIBED], "busy");
});

Deno.test("a session is busy until its whole pipeline is answered", () => {
  const halfAnswered = [PARSE_BIND_EXECUTE, SYNC, BIND_EXECUTE, SYNC, PARSED, BOUND, COMPLETE, READY];

  assertStateAfter(halfAnswered, "busy");
  assertStateAfter([...halfAnswered, BOUND, COMPLETE, READY], "idle");
});

Deno.test("a session is idle after a simple COPY", () => {
  assertStateAfter([QUERY, COPY_IN, COPY_DATA, COPY_DONE, COMPLETE, READY], "idle");
});

/** The server ignores this Sync, because it arrives in copy mode. */
const EXTENDED_COPY = [PARSE_BIND_EXECUTE, SYNC, PARSED, BOUND, COPY_IN];

Deno.test("a session is busy in an extended COPY until its second Sync is answered", () => {
  assertStateAfter([...EXTENDED_COPY, COPY_DATA, COPY_DONE, COMPLETE], "busy");
  assertStateAfter([...EXTENDED_COPY, COPY_DATA, COPY_DONE, SYNC, COMPLETE, READY], "idle");
});

Deno.test("a session is busy after the second Sync of an extended COPY that has failed at once", () => {
  // The COPY has ended before the first Sync, so this READY answers that one. The second is still unanswered.
  assertStateAfter([...EXTENDED_COPY, ERROR, READY, COPY_DONE, SYNC], "busy");
});

function query(sql: string): string {
  return encodeRawMessage("Q", `${sql}\0`);
}

/** The body of a Parse message without parameter types. */
function parseBody(sql: string, name = ""): string {
  return `${name}\0${sql}\0\0\0`;
}

function prepare(sql: string, { name = "" } = {}): string {
  return encodeRawMessage("P", parseBody(sql, name));
}

/** Returns a parser that has read these messages after the login. */
function parserAfter(messages: readonly string[], { chunkSize = 1000 } = {}): FrontendParser {
  const parser = new FrontendParser();
  // This marks the end of the login, during which the parser collects password responses.
  parser.responses = null;
  inChunks(messages.join(""), chunkSize, (bytes) => parser.parse(bytes, bytes.length));
  return parser;
}

Deno.test("the last unnamed statement is kept when a named one follows", () => {
  const messages = [prepare("select 'a longer one'"), prepare("select 1"), prepare("select 2", { name: "named" })];

  for (const chunkSize of CHUNK_SIZES) {
    assertEquals(parserAfter(messages, { chunkSize }).unnamed, parseBody("select 1"));
  }
});

Deno.test("the unnamed statement is dropped by a simple query", () => {
  const messages = [prepare("select 'a longer one'"), prepare("select 1"), query("select 3")];

  for (const chunkSize of CHUNK_SIZES) assertEquals(parserAfter(messages, { chunkSize }).unnamed, "");
});

Deno.test("a long unnamed statement is truncated", () => {
  const parser = parserAfter([prepare("select 1"), encodeRawMessage("P", "\0".repeat(40_000))]);

  assertEquals(parser.unnamed.length, MAX_UNNAMED_BYTES);
});

interface Notes {
  /** The names of custom settings, whose values the router carries over to the new server. */
  readonly settings?: readonly string[];
  /** Any other signs of state: each one's text for the user, or else its kind. */
  readonly markers?: readonly string[];
}

const NOTHING: Notes = {};

/** The parser's notes, without empty lists. */
function notesOf({ notes }: FrontendParser): Notes {
  const settings = [...notes?.settings ?? []];
  const markers = [...notes?.markers ?? []].map(([kind, cause]) => cause || kind);
  return { ...settings.length > 0 && { settings }, ...markers.length > 0 && { markers } };
}

/** Asserts the notes that a statement leaves, in chunks of every size. */
function assertNotes(sql: string, expected: Notes): void {
  for (const chunkSize of CHUNK_SIZES) {
    assertEquals(notesOf(parserAfter([query(sql)], { chunkSize })), expected, sql.slice(0, 120));
  }
}

/** Wraps PL/pgSQL statements in a DO block. */
function inBlock(body: string): string {
  return `do $$ begin ${body}; end $$`;
}

Deno.test("nothing is noted for keywords in ordinary statements", () => {
  assertNotes("update t set a = b.c from b", NOTHING);
  assertNotes('UPDATE "t"\nSET "a" = 1 -- it is set. Then', NOTHING);
  assertNotes("select payload, interval '1 day' from asset_config offset 1", NOTHING);
  assertNotes("insert into t values (1) on conflict do nothing", NOTHING);
  assertNotes("select pg_terminate_backend(17)", NOTHING);
  assertNotes(inBlock("update t\nset -- why\na = 1"), NOTHING);
});

Deno.test("nothing is noted for keywords in data", () => {
  assertNotes(
    "insert into t values ('load', 'a heavy load', '/api/load', 'do', 'what to do', 'set', E'a\\nb')",
    NOTHING,
  );
  assertNotes("insert into posts values (7, 'call pg_cancel_backend(17) if an exception when it hangs')", NOTHING);
  assertNotes("select 'and then do -- wait', U&'d\\0061ta'", NOTHING);
  assertNotes(`select 'execute', '${LONG_TEXT}'`, NOTHING);
});

Deno.test("nothing is noted for built-in settings", () => {
  assertNotes("set work_mem = '4.5MB'", NOTHING);
  assertNotes(inBlock("execute format('set search_path to %I', s)"), NOTHING);
});

Deno.test("nothing is noted for dynamic SQL that leaves no setting behind", () => {
  assertNotes(inBlock("execute format('update %I set %I = 1', t, c); execute format('set local %I = 1', n)"), NOTHING);
  assertNotes(inBlock("execute 'UPDATE ' || t || ' SET a = 1'"), NOTHING);
  assertNotes(inBlock("execute 'UPDATE ' || quote_ident(t) || ' SET ' || quote_ident(c) || ' = 1'"), NOTHING);
  assertNotes(inBlock("execute 'UPDATE ONLY public.' || t || ' SET ' || c || ' = 1'"), NOTHING);
  assertNotes(inBlock("execute 'ALTER TABLE ' || t || ' SET (fillfactor = 70)'"), NOTHING);
  assertNotes(inBlock("execute 'ALTER TABLE ' || t || ' SET SCHEMA ' || s"), NOTHING);
  assertNotes(inBlock("-- why\nexecute format('update %I\nset %I = 1', t, c)"), NOTHING);
  assertNotes(inBlock("execute q; raise notice E'done\\n'"), NOTHING);
});

Deno.test("a custom setting in SET or RESET is noted by name", () => {
  assertNotes("set local app.tenant = 1", { settings: ["app.tenant"] });
  assertNotes("SET App.Tenant TO 1", { settings: ["app.tenant"] });
  assertNotes(`set${" ".repeat(200)}app.tenant = 1`, { settings: ["app.tenant"] });
  assertNotes('set session "app"."tenant" = 1', { settings: ["app.tenant"] });
  assertNotes("reset app.tenant", { settings: ["app.tenant"] });
});

Deno.test("a custom setting in a function call is noted by name", () => {
  assertNotes("select set_config('a.b', $1, true), SET_CONFIG ( 'c.d'::text, '', false)", { settings: ["a.b", "c.d"] });
  assertNotes(inBlock("perform set_config('a.b', coalesce(v, w), true); execute replace(q, '-', '_')"), {
    settings: ["a.b"],
  });
  assertNotes("select current_setting('a.b', true)", { settings: ["a.b"] });
});

Deno.test("a custom setting in dynamic SQL is noted by name", () => {
  assertNotes(inBlock("execute format('set app.tenant = %L', v)"), { settings: ["app.tenant"] });
  assertNotes(inBlock("execute format('SET ctx.tenant %s', v)"), { settings: ["ctx.tenant"] });
  assertNotes("select run(E'select;\\nSET ctx.tenant TO 1')", { settings: ["ctx.tenant"] });
  assertNotes(
    inBlock("execute format('set local a.b = %L', v); execute 'select set_config(''c.d'', $1, true)'"),
    { settings: ["a.b", "c.d"] },
  );
});

Deno.test("a long name is also noted as PostgreSQL truncates it", () => {
  // An identifier has at most 63 bytes.
  const name = `a.${"b".repeat(64)}`;
  const truncated = `a.${"b".repeat(63)}`;

  assertNotes(`set ${name} = 1`, { settings: [name, truncated] });
});

Deno.test("a name that is too long to keep marks the list of settings as incomplete", () => {
  // The limit is 200 characters.
  assertNotes(`set a.${"b".repeat(300)} = 1`, { markers: ["too many settings"] });
});

// The marker "computed" says that a statement may change a setting whose name is known only when it runs.

Deno.test("a name that format() fills in is marked as computed", () => {
  assertNotes(inBlock("execute format('set ctx.%I = 1', n)"), { markers: ["computed"] });
  assertNotes(inBlock("execute format('%s ctx.%I = 1', 'SET', k)"), { markers: ["computed"] });
  assertNotes(inBlock("execute format(E'SET ROLE app;\\nSET ctx.%I = 1', k)"), { markers: ["computed"] });
  assertNotes(inBlock(`execute format('-- ${"why ".repeat(40)}\nSET ctx.%I = 1', k)`), { markers: ["computed"] });
  assertNotes(inBlock("execute format($f$ -- why\n SET ctx.%I = 1 $f$, k)"), { markers: ["computed"] });
  assertNotes(inBlock("execute format('set local.%s = 1', k)"), { markers: ["computed"] });
  assertNotes(inBlock("execute format('set \"local\".%s = 1', k)"), { markers: ["computed"] });
});

Deno.test("a name that is concatenated is marked as computed", () => {
  assertNotes(inBlock("execute $q$SET ctx.$q$ || k || ' = 1'"), { markers: ["computed"] });
  assertNotes("do $f$ begin execute $$SET $$ || k || ' = 1'; end $f$", { markers: ["computed"] });
  assertNotes(inBlock("execute 'set session ' || n || ' = 1'"), { markers: ["computed"] });
  assertNotes(inBlock("execute 'update ' || t || ' set a = 1; set ' || n || ' = 1'"), { markers: ["computed"] });
  assertNotes(inBlock(`q := 'set ' || n; perform '${LONG_TEXT}'; execute q`), { markers: ["computed"] });
  assertNotes(inBlock("execute concat_ws(' ', 'SET', 'ctx.' || k, 'TO', v)"), { markers: ["computed"] });
});

Deno.test("a name that replace() may change is marked as computed", () => {
  // The name as it is written is noted too, in lower case.
  assertNotes(inBlock("execute replace('SET SESSION a.K = 1', 'K', k)"), { settings: ["a.k"], markers: ["computed"] });
  assertNotes(inBlock("execute replace('set a.K = 1', 'K', k)"), { settings: ["a.k"], markers: ["computed"] });
  assertNotes(inBlock("execute replace('select set_config(''a.K'', 1, false)', 'K', k)"), {
    settings: ["a.k"],
    markers: ["computed"],
  });
});

Deno.test("a name in set_config() is marked as computed unless it is a plain literal", () => {
  assertNotes("select set_config($1, $2, true)", { markers: ["computed"] });
  assertNotes("select set_config /**/ ('a.b', v, false)", { markers: ["computed"] });
  assertNotes("select set_config($$a.b$$, v, false)", { markers: ["computed"] });
  assertNotes("select set_config(/* name */ 'a.b', v, false)", { markers: ["computed"] });
  // Here the literal part is also taken for a name.
  assertNotes("select set_config('ctx.' || k, f(v, true), false)", { settings: ["ctx."], markers: ["computed"] });
  assertNotes("select 'a\\'', set_config(n, v, false) --'", { markers: ["computed"] });
});

Deno.test("LOAD is noted wherever a statement can begin", () => {
  const longHeader = `/* ${"a long comment ".repeat(20)} */${" ".repeat(200)}`;

  assertNotes("select 1; /* x */ load 'auto_explain'", { markers: ["LOAD"] });
  assertNotes(`${longHeader} load 'auto_explain'`, { markers: ["LOAD"] });
  assertNotes(inBlock("load 'auto_explain'"), { markers: ["LOAD"] });
  assertNotes(inBlock("execute 'load ''auto_explain'' '"), { markers: ["LOAD"] });
});

Deno.test("setting the random seed is noted", () => {
  assertNotes("set seed = 0.5", { markers: ["SET seed"] });
  assertNotes("select set_config('seed', '0.5', false)", { markers: ["SET seed"] });
});

Deno.test("a function that leaves state in the backend is noted", () => {
  const functions = [
    "setseed",
    "dblink_connect",
    "pg_replication_origin_session_setup",
    "pg_backup_start",
    "set_session_auth",
    "set_user",
    "isn_weak",
  ];

  for (const name of functions) assertNotes(`select ${name}(x)`, { markers: [`${name}()`] });
});

// Settings such as DateStyle and TimeZone decide how the literals of prepared statements are parsed. A change of one
// gets the marker "style", or "hidden_style" if PostgreSQL may not report it to the client.

Deno.test("a change of the time zone is noted, since it affects literals", () => {
  assertNotes("set time zone 'UTC'", { markers: ["style"] });
});

Deno.test("a change that affects literals is hidden if the same request may prepare a statement", () => {
  // PostgreSQL reports only the net change of a request, which could set the value back after preparing.
  assertNotes("set datestyle = dmy; prepare p as select", { markers: ["style", "prepare", "hidden_style"] });

  const parser = parserAfter([prepare("set time zone 'UTC'", { name: "a" })]);
  assertEquals(notesOf(parser), { markers: ["style", "hidden_style"] });
});

Deno.test("a change that affects literals is hidden if PostgreSQL never reports that setting", () => {
  for (const name of ["timezone_abbreviations", "array_nulls", "transform_null_equals", "lc_monetary"]) {
    assertNotes(`update pg_settings SET(setting) = row(1) where name = '${name}'`, { markers: ["hidden_style"] });
  }
});

Deno.test("a statement sent during the login is flagged instead of parsed", () => {
  const parser = new FrontendParser();
  const bytes = bytesOfRawText(query("set app.tenant = 1"));

  parser.parse(bytes, bytes.length);

  assertEquals(parser.hasSentDuringLogin, true);
  assertEquals(parser.notes, null);
});

Deno.test("state is noted wherever a long statement is split for scanning", () => {
  const cases = [
    { sql: `set${" ".repeat(900)}app.tenant = 1`, expected: { settings: ["app.tenant"] } },
    { sql: "select setseed(1)", expected: { markers: ["setseed()"] } },
  ];
  const chunkSize = 1000;
  // The first part ends with the chunk that takes it beyond SCAN_BYTES.
  const splitAt = Math.ceil(SCAN_BYTES / chunkSize) * chunkSize;

  for (const { sql, expected } of cases) {
    // This slides `sql` from wholly before the split to wholly after it. A step of 1 would only be slower.
    for (let padding = splitAt - 1000; padding < splitAt + 100; padding += 7) {
      const message = query(`select '${"x".repeat(padding)}'; ${sql}; select '${"x".repeat(2000)}'`);
      assertEquals(notesOf(parserAfter([message], { chunkSize })), expected, `after ${padding} bytes`);
    }
  }
});

Deno.test("a flood of tiny statements in one read is flagged instead of scanned to its end", () => {
  // Only 2000 statements of one read are scanned.
  const flood = query("set").repeat(8000);

  const parser = parserAfter([flood, query("set a.b = 1")], { chunkSize: 100_000 });

  assertEquals(notesOf(parser), { markers: ["too many statements at once"] });
});

/** Asserts whether this unnamed statement is remembered as a FETCH after another one has replaced it. */
function assertHasFetched(sql: string, expected: boolean): void {
  for (const chunkSize of CHUNK_SIZES) {
    assertEquals(parserAfter([prepare(sql), prepare("close c")], { chunkSize }).hasFetched, expected, sql);
  }
}

Deno.test("an unnamed FETCH is remembered, because the server may have skipped the Parse after it", () => {
  assertHasFetched("FETCH all from c", true);
  assertHasFetched(" /* a /* nested */ comment */ fetch 100 from c -- the first 100 rows only", true);
});

Deno.test("the word FETCH inside another statement is not remembered", () => {
  assertHasFetched("-- one row\nselect 1\nfetch first 1 row only", false);
  assertHasFetched("select 'fetch'", false);
});
