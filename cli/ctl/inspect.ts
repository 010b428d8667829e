import type * as v from "valibot";
import type { JsonOf } from "../../server/schemas/mod.ts";
import { escapeLine } from "../style.ts";
import type { CtlSession } from "./session.ts";

/** The width of output that does not follow a terminal's. */
export const PLAIN_COLUMNS = 80;

/** Characters that may take two columns. Too many is harmless: the line then ends early. */
const WIDE = /[\u1100-\u115f\u2e80-\u{10ffff}\p{Extended_Pictographic}]/u;

/** Reads a route for which the contacted node asks other members. It may wait for one, so it gets the whole timeout. */
export async function inspectMembers<S extends v.GenericSchema>(
  { client }: CtlSession,
  schema: S,
  path: string,
): Promise<JsonOf<S>> {
  return await client.call(schema, {
    method: "GET",
    path,
    isIdempotent: true,
    isLong: true,
  });
}

/** Escapes untrusted text, and cuts it to a number of columns. */
export function fitColumns(text: string, columns: number): string {
  const escaped = escapeLine(text);
  let used = 0;
  let kept = "";
  for (const character of escaped) {
    used += WIDE.test(character) ? 2 : 1;
    if (used > columns) return `${kept}…`;
    if (used < columns) kept += character;
  }
  return escaped;
}
