import { assert } from "@std/assert";
import { randomBelow, seededRandom } from "../../base/mod.ts";
import {
  bytesOfRawText,
  encodeRawMessage,
  parseClientFirst,
  rawInteger,
  scramMismatch,
} from "../../pg/protocol/mod.ts";
import { statementsOf } from "../../server/router/data_path/scripts/statements.ts";
import { FrontendParser } from "../../server/router/data_path/wire/frontend_parser.ts";
import { readClientHello } from "../../server/router/data_path/wire/client_hello.ts";
import { readLogin } from "../../server/router/data_path/wire/startup.ts";
import { countSteps } from "./steps.ts";

/** What the router looks for, and what comes between. */
export const FRAGMENTS = [
  ...`set reset local session all discard do load language execute prepare create function begin then exception when
  set_config current_setting setseed currval pg_cancel_backend( seed datestyle to null is now fetch a a.b e
  u& 1 . , ; = ( ) ' '' " $ $$ \\ -- /* */ :: é`.split(/\s+/),
  ...[" ", " ", " ", "\n", "\t", "\xa0", "\0"],
];
/** Inputs that have stalled a router, or nearly: a beginning, what is repeated, and an end. */
const FOUND: readonly Input[] = [
  ["set app.tenant =", " ", "x y"],
  ["select ", "null ", ""],
  ["", "set$", ""],
  ["", "set\xa0", ""],
  ["select pg_cancel_backend(1) '", "1", ""],
  ["select ", "set_config(", ""],
  ["select ", "'a' ", "set app.tenant"],
];
/** The work for a text four times as long may be this many times as much. */
const MAX_GROWTH = 5;
const MAX_STEPS_PER_CHAR = 1000;

type Input = readonly [start: string, repeated: string, end: string];

export function* inputs(count: number): Iterable<Input> {
  yield* FOUND;
  const random = seededRandom(55);
  const phrase = (min: number): string =>
    Array.from(
      { length: min + randomBelow(random, 3) },
      () => FRAGMENTS[randomBelow(random, FRAGMENTS.length)] + (randomBelow(random, 3) ? "" : " "),
    ).join("");
  for (let left = count; left > 0; left--) yield [phrase(0), phrase(1), phrase(0)];
}

function textOf([start, repeated, end]: Input, chars: number): string {
  return start + repeated.repeat(chars / repeated.length) + end;
}

export function send(type: string, body: string, { isLoggedIn = true, pieceBytes = Infinity } = {}): void {
  const parser = new FrontendParser();
  if (isLoggedIn) parser.responses = null;
  const bytes = bytesOfRawText(encodeRawMessage(type, body));
  for (let at = 0; at < bytes.length; at += pieceBytes) {
    const piece = bytes.subarray(at, at + pieceBytes);
    parser.parse(piece, piece.length);
  }
}

export function assertLinear(read: (text: string) => unknown, input: Input, chars: number): void {
  const [short = 0, long = 0] = [chars, 4 * chars].map((size) => countSteps(() => read(textOf(input, size))));
  const said = `${JSON.stringify(input)}: ${short} steps for ${chars} characters, ${long} for four times as many`;
  // A cut can complete a word, and so let one more pattern run.
  assert(long <= MAX_GROWTH * short + 20 * chars, said);
  assert(long <= 4 * chars * MAX_STEPS_PER_CHAR, said);
}

/** Everything that reads a client's text. The clue makes sure that a statement is searched. */
const READERS: Readonly<Record<string, (text: string) => unknown>> = {
  "a query": (text) => send("Q", `${text} /* set */\0`),
  "a Parse that comes in pieces": (text) => send("P", `\0${text}\0\0\0`, { pieceBytes: 7 }),
  "a prepared statement that is inspected": (
    text,
  ) => [statementsOf([["sql", "s", `prepare ${text}`]], true), statementsOf([["protocol", "s", text]], true)],
  "a startup packet": (text) =>
    readLogin(bytesOfRawText(encodeRawMessage("", `${rawInteger(196_608)}options\0${text}\0\0`))),
  "a TLS hello": (text) => readClientHello(bytesOfRawText(`\x16\x03\x01${rawInteger(text.length).slice(2)}${text}`)),
  "a SCRAM message": (text) => [parseClientFirst(text), scramMismatch(text, text, text)],
};

/** Defines a test for each reader, with the known inputs and `count` generated ones. */
export function testReaders(count: number): void {
  for (const [what, read] of Object.entries(READERS)) {
    Deno.test(`the work for ${what} grows no faster than its text`, () => {
      for (const input of inputs(count)) assertLinear(read, input, 150);
    });
  }
}
