import * as v from "valibot";
import type { StreamEvent } from "../../base/mod.ts";
import type { JsonOf } from "../../server/schemas/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";

/** A newer node may send a state that this version does not know, or a number outside today's range. */
function isTolerated({ kind, type, input }: v.BaseIssue<unknown>): boolean {
  return kind === "validation" ||
    type === "picklist" && typeof input === "string";
}

/**
 * Checks a response against its schema.
 *
 * @param schema The schema.
 * @param body The parsed JSON.
 * @param what Names the response in the error.
 * @returns The same object, so that `--json` prints unknown fields too.
 * @throws {CommandFailure} When a field is missing or has another type. The message omits the value: it may be a secret.
 */
export function validateResponse<S extends v.GenericSchema>(
  schema: S,
  body: unknown,
  what: string,
): JsonOf<S> {
  const issue = v.safeParse(schema, body).issues?.find((one) =>
    !isTolerated(one)
  );
  if (!issue) return body as JsonOf<S>;
  const fault = issue.input === undefined
    ? "is missing"
    : `is not of type ${issue.expected}`;
  throw new CommandFailure(
    `${what} has an unexpected format: ${
      v.getDotPath(issue) ?? "the body"
    } ${fault}`,
    EXIT.failure,
    ["Check that the address is a pgraft node, and use the ctl of that node's version"],
  );
}

/** Parses and validates the data of a server-sent event. */
export function parseEventData<S extends v.GenericSchema>(
  schema: S,
  { event, data }: StreamEvent,
): JsonOf<S> {
  return validateResponse(schema, parseJsonBody(data), `The event "${event}"`);
}

/** Returns undefined if the text is not JSON. */
export function parseJsonBody(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
