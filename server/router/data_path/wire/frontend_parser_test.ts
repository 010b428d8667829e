// Tests what the router learns from a client's messages: whether the session is idle, and which statements leave state
// behind that matters when the session is moved. Input arrives in chunks of several sizes.
import { assertEquals } from "@std/assert";
import { bytesOfRawText, encodeRawMessage } from "../../../../pg/protocol/mod.ts";
import { BackendParser } from "./backend_parser.ts";
import { FrontendParser } from "./frontend_parser.ts";

const PIECE_SIZES = [1, 7, 100_000];

function inPieces(text: string, size: number, parse: (bytes: Uint8Array) => void): void {
  for (let at = 0; at < text.length; at += size) {
    parse(bytesOfRawText(text.slice(at, at + size)));
  }
}

/** A step is `>` and the types of the client's messages, or `<` and the server's. `T` stands for Z in a transaction. */
function isIdleAfter(steps: string, size: number): boolean {
  const [client, server] = [new FrontendParser(), new BackendParser()];
  for (const [side, ...types] of `<Z ${steps}`.trim().split(" ")) {
    const text = types.map((type) => encodeRawMessage(type === "T" ? "Z" : type, type === "T" ? "T" : "I")).join("");
    inPieces(text, size, (bytes) => {
      if (side === ">") {
        return client.parse(bytes, bytes.length);
      }
      server.parse(bytes, bytes.length);
      client.discountCopySyncs(server);
    });
  }
  return client.isIdle(server);
}

for (
  const [what, steps, isIdle] of [
    ["a login", "", true],
    ["a query", ">Q", false],
    ["a query and its response", ">Q <CZ", true],
    ["a BEGIN", ">Q <CT", false],
    ["a request without Sync", ">PDH <1t", false],
    ["half of a pipeline", ">PBESBES <12CZ", false],
    ["all of a pipeline", ">PBESBES <12CZ2CZ", true],
    ["a simple COPY", ">Q <G >ddc <CZ", true],
    ["an extended COPY, whose first Sync is ignored", ">PBES <12G >ddcS <CZ", true],
    ["such a COPY without its last Sync", ">PBES <12G >ddc <C", false],
    ["such a COPY that has failed at once", ">PBES <12GEZ >cS", false],
  ] as const
) {
  Deno.test(`a session is ${isIdle ? "idle" : "busy"} after ${what}`, () => {
    for (const size of PIECE_SIZES) {
      assertEquals(isIdleAfter(steps, size), isIdle, `${size}`);
    }
  });
}

/** A parser that has read `messages` after the login, in chunks of `size` bytes. */
function parsed(size: number, ...messages: (readonly [type: string, body: string])[]): FrontendParser {
  const parser = new FrontendParser();
  parser.responses = null;
  const text = messages.map(([type, body]) => encodeRawMessage(type, body)).join("");
  inPieces(text, size, (bytes) => parser.parse(bytes, bytes.length));
  return parser;
}

Deno.test("the last unnamed statement is kept until a simple query replaces it", () => {
  const unnamed = ["P", "\0select 1\0\0\0"] as const;

  for (const size of PIECE_SIZES) {
    const after = (...messages: (readonly [string, string])[]): string =>
      parsed(size, ["P", "\0select 'a longer one'\0\0\0"], ...messages).unnamed;
    assertEquals(after(unnamed, ["P", "named\0select 2\0\0\0"]), unnamed[1]);
    assertEquals(after(unnamed, ["Q", "select 3\0"]), "");
  }
  assertEquals(parsed(1000, unnamed, ["P", "\0".repeat(40_000)]).unnamed.length, 32_768);
});

/** The custom settings that the parser noted, followed by its markers of other session state. */
function summaryOf({ notes }: FrontendParser): string {
  return [...notes?.settings ?? [], ...[...notes?.markers ?? []].map(([kind, cause]) => cause || kind)].join(", ");
}

const HEADER = `/* ${"a long comment ".repeat(20)} */${" ".repeat(200)}`;

for (
  const [statement, expected] of [
    // Ordinary statements and data.
    ["update t set a = b.c from b", ""],
    ['UPDATE "t"\nSET "a" = 1 -- it is set. Then', ""],
    ["select payload, interval '1 day' from asset_config offset 1", ""],
    ["insert into t values ('load', 'a heavy load', '/api/load', 'do', 'what to do', 'set', E'a\\nb')", ""],
    ["insert into t values (1) on conflict do nothing", ""],
    ["insert into posts values (7, 'call pg_cancel_backend(17) if an exception when it hangs')", ""],
    ["set work_mem = '4.5MB'", ""],
    ["select pg_terminate_backend(17)", ""],
    ["do $$ begin execute format('update %I set %I = 1', t, c); execute format('set local %I = 1', n); end $$", ""],
    ["select 'and then do -- wait', U&'d\\0061ta'", ""],
    [`select 'execute', '${"x".repeat(70_000)}'`, ""],
    ...[
      "execute 'UPDATE ' || t || ' SET a = 1'",
      "execute 'UPDATE ' || quote_ident(t) || ' SET ' || quote_ident(c) || ' = 1'",
      "execute 'UPDATE ONLY public.' || t || ' SET ' || c || ' = 1'",
      "execute 'ALTER TABLE ' || t || ' SET (fillfactor = 70)'",
      "execute 'ALTER TABLE ' || t || ' SET SCHEMA ' || s",
      "execute format('set search_path to %I', s)",
      "-- why\nexecute format('update %I\nset %I = 1', t, c)",
      "update t\nset -- why\na = 1",
      "execute q; raise notice E'done\\n'",
    ].map((body) => [`do $$ begin ${body}; end $$`, ""]),
    // Custom settings whose names can be read from the statement.
    ["do $$ begin execute format('set app.tenant = %L', v); end $$", "app.tenant"],
    ["set local app.tenant = 1", "app.tenant"],
    ["SET App.Tenant TO 1", "app.tenant"],
    [`set${" ".repeat(200)}app.tenant = 1`, "app.tenant"],
    ['set session "app"."tenant" = 1', "app.tenant"],
    ["reset app.tenant", "app.tenant"],
    ["select set_config('a.b', $1, true), SET_CONFIG ( 'c.d'::text, '', false)", "a.b, c.d"],
    [
      "do $$ begin execute format('set local a.b = %L', v); execute 'select set_config(''c.d'', $1, true)'; end $$",
      "a.b, c.d",
    ],
    ["do $$ begin perform set_config('a.b', coalesce(v, w), true); execute replace(q, '-', '_'); end $$", "a.b"],
    ["select current_setting('a.b', true)", "a.b"],
    [`set a.${"b".repeat(64)} = 1`, `a.${"b".repeat(64)}, a.${"b".repeat(63)}`],
    ["select run(E'select;\\nSET ctx.tenant TO 1')", "ctx.tenant"],
    ["do $$ begin execute format('SET ctx.tenant %s', v); end $$", "ctx.tenant"],
    // Settings whose names are computed or otherwise unreadable.
    ["do $$ begin execute format(E'SET ROLE app;\\nSET ctx.%I = 1', k); end $$", "computed"],
    [`do $$ begin execute format('-- ${"why ".repeat(40)}\nSET ctx.%I = 1', k); end $$`, "computed"],
    ["do $$ begin execute replace('SET SESSION a.K = 1', 'K', k); end $$", "a.k, computed"],
    ["do $$ begin execute $q$SET ctx.$q$ || k || ' = 1'; end $$", "computed"],
    ["do $f$ begin execute $$SET $$ || k || ' = 1'; end $f$", "computed"],
    ["do $$ begin execute 'set session ' || n || ' = 1'; end $$", "computed"],
    ["do $$ begin execute 'update ' || t || ' set a = 1; set ' || n || ' = 1'; end $$", "computed"],
    [`do $$ begin q := 'set ' || n; perform '${"x".repeat(70_000)}'; execute q; end $$`, "computed"],
    ["select set_config($1, $2, true)", "computed"],
    ["select set_config /**/ ('a.b', v, false)", "computed"],
    ["select set_config($$a.b$$, v, false)", "computed"],
    ["select set_config(/* name */ 'a.b', v, false)", "computed"],
    ["do $$ begin execute format($f$ -- why\n SET ctx.%I = 1 $f$, k); end $$", "computed"],
    ["do $$ begin execute format('set local.%s = 1', k); end $$", "computed"],
    ["do $$ begin execute format('set \"local\".%s = 1', k); end $$", "computed"],
    ["select set_config('ctx.' || k, f(v, true), false)", "ctx., computed"],
    ["select 'a\\'', set_config(n, v, false) --'", "computed"],
    [`set a.${"b".repeat(300)} = 1`, "too many settings"],
    ["do $$ begin execute format('set ctx.%I = 1', n); end $$", "computed"],
    ["do $$ begin execute concat_ws(' ', 'SET', 'ctx.' || k, 'TO', v); end $$", "computed"],
    ["do $$ begin execute format('%s ctx.%I = 1', 'SET', k); end $$", "computed"],
    ["do $$ begin execute replace('set a.K = 1', 'K', k); end $$", "a.k, computed"],
    ["do $$ begin execute replace('select set_config(''a.K'', 1, false)', 'K', k); end $$", "a.k, computed"],
    // Commands and functions that leave other state in the backend.
    ["select 1; /* x */ load 'auto_explain'", "LOAD"],
    [`${HEADER} load 'auto_explain'`, "LOAD"],
    ["do $$ begin load 'auto_explain'; end $$", "LOAD"],
    ["do $$ begin execute 'load ''auto_explain'' '; end $$", "LOAD"],
    ["set seed = 0.5", "SET seed"],
    ["select set_config('seed', '0.5', false)", "SET seed"],
    ...[
      "setseed",
      "dblink_connect",
      "pg_replication_origin_session_setup",
      "pg_backup_start",
      "set_session_auth",
      "set_user",
      "isn_weak",
    ].map((name) => [`select ${name}(x)`, `${name}()`]),
    // What matters to prepared statements.
    ["set time zone 'UTC'", "style"],
    ["set datestyle = dmy; prepare p as select", "style, prepare, hidden_style"],
    ...["timezone_abbreviations", "array_nulls", "transform_null_equals", "lc_monetary"]
      .map((name) => [`update pg_settings SET(setting) = row(1) where name = '${name}'`, "hidden_style"]),
  ]
) {
  Deno.test(`the router notes ${expected?.slice(0, 50) || "nothing"} for: ${statement?.slice(0, 120)}`, () => {
    for (const size of PIECE_SIZES) {
      assertEquals(summaryOf(parsed(size, ["Q", `${statement}\0`])), expected);
    }
  });
}

Deno.test("a time zone that is set through the extended protocol is noted as possibly unreported", () => {
  assertEquals(summaryOf(parsed(1000, ["P", "a\0set time zone 'UTC'\0\0\0"])), "style, hidden_style");
});

Deno.test("a statement sent during the login is flagged instead of parsed", () => {
  const parser = new FrontendParser();
  const bytes = bytesOfRawText(encodeRawMessage("Q", "set app.tenant = 1\0"));

  parser.parse(bytes, bytes.length);

  assertEquals([parser.notes, parser.hasSentDuringLogin], [null, true]);
});

Deno.test("a setting or function is noted wherever a long statement is split for scanning", () => {
  for (
    const [end, expected] of [[`set${" ".repeat(900)}app.tenant = 1`, "app.tenant"], ["select setseed(1)", "setseed()"]]
  ) {
    for (let size = 65_000; size < 66_100; size += 7) {
      const statement = `select '${"x".repeat(size)}'; ${end}; select '${"x".repeat(2000)}'\0`;
      assertEquals(summaryOf(parsed(1000, ["Q", statement])), expected, `${size}`);
    }
  }
});

Deno.test("a flood of tiny statements is flagged instead of scanned to its end", () => {
  const flood = Array.from({ length: 8000 }, () => ["Q", "set\0"] as const);
  assertEquals(summaryOf(parsed(100_000, ...flood, ["Q", "set a.b = 1\0"])), "too many statements at once");
});

Deno.test("an unnamed FETCH is remembered, because the server may have skipped the Parse after it", () => {
  for (
    const [text, isFetch] of [
      ["FETCH all from c", true],
      [" /* a /* nested */ comment */ fetch 100 from c -- the first 100 rows only", true],
      ["-- one row\nselect 1\nfetch first 1 row only", false],
      ["select 'fetch'", false],
    ] as const
  ) {
    for (const size of PIECE_SIZES) {
      assertEquals(parsed(size, ["P", `\0${text}\0\0\0`], ["P", "\0close c\0\0\0"]).hasFetched, isFetch, text);
    }
  }
});
