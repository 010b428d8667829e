import { assertEquals } from "@std/assert";
import { createBackendParser, parseBackendMessages } from "./backend_parser.ts";
import {
  createFrontendParser,
  discountCopySyncs,
  type FrontendParser,
  isConversationIdle,
  parseFrontendMessages,
  unnamedStatementOf,
} from "./frontend_parser.ts";
import { bytesOfRawText, encodeRawMessage } from "./raw_text.ts";

const PIECE_SIZES = [1, 7, 100_000];

function inPieces(
  text: string,
  size: number,
  parse: (bytes: Uint8Array) => void,
): void {
  for (let at = 0; at < text.length; at += size) {
    parse(bytesOfRawText(text.slice(at, at + size)));
  }
}

/** A step is `>` and the types of the client's messages, or `<` and the server's. `T` stands for Z in a transaction. */
function isIdleAfter(steps: string, size: number): boolean {
  const [client, server] = [createFrontendParser(), createBackendParser()];
  for (const [side, ...types] of `<Z ${steps}`.trim().split(" ")) {
    const text = types.map((type) =>
      encodeRawMessage({
        type: type === "T" ? "Z" : type,
        body: type === "T" ? "T" : "I",
      })
    ).join("");
    inPieces(text, size, (bytes) => {
      if (side === ">") {
        return parseFrontendMessages(client, bytes, bytes.length);
      }
      parseBackendMessages(server, bytes, bytes.length);
      discountCopySyncs(client, server);
    });
  }
  return isConversationIdle(client, server);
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
    [
      "an extended COPY, whose first Sync is ignored",
      ">PBES <12G >ddcS <CZ",
      true,
    ],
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

function parsed(
  size: number,
  ...messages: (readonly [string, string])[]
): FrontendParser {
  const parser = createFrontendParser();
  const text = messages.map(([type, body]) => encodeRawMessage({ type, body }))
    .join("");
  inPieces(
    text,
    size,
    (bytes) => parseFrontendMessages(parser, bytes, bytes.length),
  );
  return parser;
}

Deno.test("the last unnamed statement is kept until a simple query replaces it", () => {
  const unnamed = ["P", "\0select 1\0\0\0"] as const;
  for (const size of PIECE_SIZES) {
    const after = (...messages: (readonly [string, string])[]): string | null =>
      unnamedStatementOf(
        parsed(size, ["P", "\0select 'a longer one'\0\0\0"], ...messages),
      );
    assertEquals(after(unnamed, ["P", "named\0select 2\0\0\0"]), unnamed[1]);
    assertEquals(after(unnamed, ["Q", "select 3\0"]), "");
  }
  assertEquals(
    unnamedStatementOf(parsed(1000, ["P", "\0".repeat(40_000)])),
    null,
  );
});

for (
  const [statement, settings, obstacle] of [
    ["update t set a = b.c from b", [], null],
    ["select payload, interval '1 day'", [], null],
    ["set work_mem = '4.5MB'", [], null],
    ["set local app.tenant = 1", [], null],
    ["select set_config($1, $2, true)", [], null],
    ["SET App.Tenant TO 1", ["app.tenant"], null],
    ["set -- why\napp.tenant /* so */ = 1", ["app.tenant"], null],
    ['set /* why */ session "app.tenant" = 1', ["app.tenant"], null],
    ["select set_config('a.b', $1, false), set_config('c.d', '', false)", [
      "a.b",
      "c.d",
    ], null],
    ["select pg_catalog.set_config($1, $2, false)", [], "unlisted_setting"],
    ["select CurrVal('s')", [], "sequence_value"],
    ["select 1; load 'auto_explain'", [], "library"],
  ] as const
) {
  Deno.test(`the router notes ${[...settings, obstacle ?? "no obstacle"]} for: ${statement}`, () => {
    const { notes } = parsed(100_000, ["Q", `${statement}\0`]);
    assertEquals([[...notes?.settings ?? []], notes?.obstacle ?? null], [[
      ...settings,
    ], obstacle]);
  });
}

Deno.test("a custom setting is noted also where a long statement is cut within its name", () => {
  const statement = `select '${"x".repeat(985)}'; set app.tenant = 1\0`;
  assertEquals([...parsed(1010, ["Q", statement]).notes?.settings ?? []], [
    "app.tenant",
  ]);
});

Deno.test("only a statement sets pgraft.read_after, and no string or comment", () => {
  const set = "set pgraft.read_after = 'latest'";
  for (
    const [statement, value] of [
      [set, "latest"],
      [`/* app */ -- why\n${set}`, "latest"],
      [`set timezone = 'Asia/Tokyo'; ${set};`, "latest"],
      ["reset pgraft.read_after", "default"],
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
