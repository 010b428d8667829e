import type { Deadlines } from "../../../base/mod.ts";
import { Problem } from "./problem.ts";
import type { RouteRequest } from "./route.ts";

/** @throws {Problem} If the body exceeds the limit of size or of time. */
export function readBodyText(request: RouteRequest, maxBytes: number, deadlines: Deadlines): Promise<string> {
  const late = Promise.withResolvers<never>();
  const { met } = deadlines.begin(() =>
    late.reject(
      new Problem("request_timeout", `The body did not come within ${deadlines.timeoutMs} ms; send it without pauses`),
    )
  );
  return Promise.race([readUpTo(request, maxBytes).finally(met), late.promise]);
}

async function readUpTo(request: RouteRequest, maxBytes: number): Promise<string> {
  const length = request.headers.get("content-length");
  if (length !== null) {
    requireSize(Number(length), maxBytes);
    return await request.text();
  }
  const decoder = new TextDecoder();
  let text = "";
  let size = 0;
  for await (const chunk of request.body ?? []) {
    requireSize(size += chunk.length, maxBytes);
    text += decoder.decode(chunk, { stream: true });
  }
  return text + decoder.decode();
}

function requireSize(bytes: number, maxBytes: number): void {
  if (bytes > maxBytes) {
    throw new Problem("too_large", `The body exceeds ${maxBytes} bytes; send less, or raise max_entry_size`);
  }
}
