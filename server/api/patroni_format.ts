import type { ResponseSpecs, RouteResponse } from "../http/mod.ts";
import { Problem, type ProblemCode } from "../request/mod.ts";

const TEXT_TYPE = "text/plain; charset=utf-8";

/** Describes responses that are one line of text. */
export function textAnswers(
  summary: string,
  statuses: readonly number[] = [200],
): ResponseSpecs {
  const spec = { summary, contentType: TEXT_TYPE, schema: null };
  return Object.fromEntries(statuses.map((status) => [status, spec]));
}

/** Responds with text. Scripts search for these words, so they are part of Patroni's interface. */
export function respondWithText(text: string, status = 200): RouteResponse {
  return { status, contentType: TEXT_TYPE, text };
}

/** Gives a problem the code whose status Patroni has for it. Other errors stay as they are. */
export function recodeProblem(
  error: unknown,
  from: ProblemCode,
  to: ProblemCode,
): unknown {
  if (!(error instanceof Problem) || error.code !== from) return error;
  return new Problem(to, error.message, error.options);
}

/** Writes a time with a numeric zone, which Python before 3.11 needs. */
export function formatPatroniTime(atMs: number, separator = "T"): string {
  return new Date(atMs).toISOString().replace("T", separator).replace(
    "Z",
    "+00:00",
  );
}
