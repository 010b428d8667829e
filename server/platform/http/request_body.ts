/**
 * Reads a request's body within limits of size and time, so that a client cannot occupy memory indefinitely.
 *
 * @module
 */
import type { Deadlines } from "../../../base/mod.ts";
import { Problem } from "./problem.ts";
import type { RouteRequest } from "./route.ts";

/**
 * Reads a body as UTF-8.
 *
 * @throws {Problem} If it is too large, or does not arrive in time.
 */
export function readBodyText(request: RouteRequest, maxBytes: number, deadlines: Deadlines): Promise<string> {
  const timeout = Promise.withResolvers<never>();
  const { met: cancelTimeout } = deadlines.begin(() =>
    timeout.reject(
      new Problem("request_timeout", `Timed out after ${deadlines.timeoutMs} ms waiting for the request body`),
    )
  );
  return Promise.race([readUpTo(request, maxBytes).finally(cancelTimeout), timeout.promise]);
}

async function readUpTo(request: RouteRequest, maxBytes: number): Promise<string> {
  const length = request.headers.get("content-length");
  if (length !== null) {
    requireSize(Number(length), maxBytes);
    return await request.text();
  }

  // The size of a chunked body is known only as it arrives.
  const decoder = new TextDecoder();
  let text = "";
  let size = 0;
  for await (const chunk of request.body ?? []) {
    size += chunk.length;
    requireSize(size, maxBytes);
    text += decoder.decode(chunk, { stream: true });
  }
  return text + decoder.decode();
}

function requireSize(bytes: number, maxBytes: number): void {
  if (bytes > maxBytes) {
    throw new Problem(
      "too_large",
      `The request body exceeds ${maxBytes} bytes; send less data, or raise max_entry_size`,
    );
  }
}
