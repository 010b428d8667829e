import { assertEquals } from "@std/assert";
import { bytesOfRawText, encodeRawMessage, rawInteger } from "../../../pg/protocol/mod.ts";
import { BackendParser, FrontendParser } from "./parsers.ts";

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
    ["its answer", ">Q <CZ", true],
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

function parsed(size: number, ...messages: (readonly [string, string])[]): FrontendParser {
  const parser = new FrontendParser();
  const text = messages.map(([type, body]) => encodeRawMessage(type, body)).join("");
  inPieces(text, size, (bytes) => parser.parse(bytes, bytes.length));
  return parser;
}

Deno.test("the last unnamed statement is kept until a simple query replaces it", () => {
  const unnamed = ["P", "\0select 1\0\0\0"] as const;
  for (const size of PIECE_SIZES) {
    const after = (...messages: (readonly [string, string])[]): string | null =>
      parsed(size, ["P", "\0select 'a longer one'\0\0\0"], ...messages).unnamedStatement();
    assertEquals(after(unnamed, ["P", "named\0select 2\0\0\0"]), unnamed[1]);
    assertEquals(after(unnamed, ["Q", "select 3\0"]), "");
  }
  assertEquals(parsed(1000, ["P", "\0".repeat(40_000)]).unnamedStatement(), null);
  assertEquals(parsed(1000, ["P", "\0".repeat(40_000)], ["E", "\0"]).unnamedStatement(), "");
});

/** What the notes say, in the words of the table below. */
function summaryOf({ notes }: FrontendParser): string {
  return [
    ...notes?.settings ?? [],
    notes?.hasComputedName && "computed",
    notes?.command,
    notes?.readsSequence && "reads sequence",
    notes?.cancelsByPid && "cancels",
  ].filter(Boolean).join(", ");
}

for (
  const [statement, expected] of [
    ["update t set a = b.c from b", ""],
    ["select payload, interval '1 day'", ""],
    ["set work_mem = '4.5MB'", ""],
    ["select set_config($1, $2, true)", ""],
    ["select 'setseed(1); load ''x'' ', $q$ set_config(a, b, false) $q$ -- dblink_connect(", ""],
    ["select pg_terminate_backend(pid) from pg_stat_activity", ""],
    ["do $$ begin execute 'update t' || ' set ' || c; execute format('set local %I = 1', n); end $$", ""],
    ["set local app.tenant = 1", "app.tenant"],
    ["SET App.Tenant TO 1", "app.tenant"],
    ["set -- why\napp.tenant /* so */ = 1", "app.tenant"],
    ['set /* why /* so */ */ session "app"."tenant" = 1', "app.tenant"],
    ["select set_config('a.b', $1, false), set_config('c.d', '', false)", "a.b, c.d"],
    ["select pg_catalog.set_config($1, $2, false)", "computed"],
    ["select set_config /**/ ('ctx.' || k, f(v, true), false)", "computed"],
    ["do $$ begin execute format('set ctx.%I = 1', n); end $$", "computed"],
    ["do 'begin execute ''select set_config(n, v, false)''; end'", "computed"],
    ["select 'a\\', 'b', set_config(n, v, false) --'", "computed"],
    ["select 'a\\'', set_config(n, v, false) --'", "computed"],
    ["do $$ begin perform CurrVal('s'); end $$", "reads sequence"],
    ["select 1; /* x */ load 'auto_explain'", "LOAD"],
    ["do $$ begin load 'auto_explain'; end $$", "LOAD"],
    ["do $$ begin execute concat_ws(' ', 'SET', 'ctx.' || k, 'TO', v); end $$", "computed"],
    ["do $$ begin execute format('%s ctx.%I = 1', 'SET', k); end $$", "computed"],
    ["do $$ begin execute E'SET\\nctx.' || k; end $$", "computed"],
    ["do $$ begin execute replace('set a.K = 1', 'K', k); end $$", "a.k, computed"],
    ["do E'begin s\\145t a.b = 1; end'", "a.b"],
    ["do 'begin s'\n'et a.b = 1; end'", "a.b"],
    ["select U&\"set\\005fconfig\"('a.b', '1', false)", "a.b"],
    ["select U&\"set!005fconfig\" uescape '!' (n, v, false)", "computed"],
    [`set a.${"b".repeat(64)} = 1`, `a.${"b".repeat(64)}, a.${"b".repeat(63)}`],
    ["set seed = 0.5", "SET seed"],
    ["select pg_cancel_backend(17)", "cancels"],
    ...[
      "setseed",
      "dblink_connect",
      "pg_replication_origin_session_setup",
      "pg_backup_start",
      "set_session_auth",
      "isn_weak",
    ].map((name) => [`select ${name}(x)`, `${name}()`]),
  ]
) {
  Deno.test(`the router notes ${expected || "nothing"} for: ${statement}`, () => {
    for (const size of PIECE_SIZES) {
      assertEquals(summaryOf(parsed(size, ["Q", `${statement}\0`])), expected);
    }
  });
}

Deno.test("the parameters of set_config are read when its statement is bound", () => {
  const parse = ["P", "s\0select set_config($1, $2, $3)\0\0\0"] as const;
  const bound = (...values: string[]): string => {
    const encoded = values.map((one) => rawInteger(one.length, 4) + one);
    return summaryOf(parsed(1000, parse, ["B", `\0s\0\0\0${rawInteger(values.length, 2)}${encoded.join("")}\0\0`]));
  };
  assertEquals([bound("a.b", "x", "true"), bound("a.b", "x", "f"), bound()], ["", "a.b", "computed"]);
});

Deno.test("a style that is set in the request that prepares a statement is noted", () => {
  const style = ["P", "a\0set time zone 'UTC'\0\0\0"] as const;
  const other = ["P", "b\0select 1\0\0\0"] as const;
  const sync = ["S", ""] as const;
  assertEquals(parsed(1000, style, other, sync).notes?.hasHiddenStyle, true);
  assertEquals(parsed(1000, style, sync, other, sync).notes?.hasHiddenStyle, false);
});

Deno.test("a custom setting is noted also where a long statement is cut within its name", () => {
  const statement = `select '${"x".repeat(70_675)}'; set app.tenant = 1\0`;
  assertEquals(parsed(1010, ["Q", statement]).notes?.settings.has("app.tenant"), true);
});

Deno.test("only a statement sets pgraft.read_after, and no string or comment", () => {
  const set = "set pgraft.read_after = 'latest'";
  for (
    const [statement, value] of [
      [set, "latest"],
      [`/* app */ -- why\n${set}`, "latest"],
      [`set timezone = 'Asia/Tokyo'; ${set};`, "latest"],
      ["reset pgraft.read_after", "default"],
      ["RESET ALL", "default"],
      ["discard all", "default"],
      ["select 'a; set pgraft.read_after = off '", null],
      [`select $$; ${set}$$`, null],
      [`select /* /* */; ${set} */ 1`, null],
      [`select 1 --; ${set}`, null],
    ] as const
  ) {
    for (const size of PIECE_SIZES) {
      const { notes } = parsed(size, ["Q", `${statement}\0`]);
      assertEquals(notes?.readAfter ?? null, value, statement);
    }
  }
});
