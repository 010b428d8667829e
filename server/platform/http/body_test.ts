import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { Deadlines, systemClock } from "../../../base/mod.ts";
import { Problem } from "./problem.ts";
import { readBodyText } from "./request_body.ts";
import { parseJsonObject } from "./route.ts";

const TIMEOUT_MS = 30_000;
const LIMIT_BYTES = 5;

/** Calls readBodyText() with a limit of `LIMIT_BYTES`, and cleans up its timer. */
async function readWithLimit(request: Request, { timeoutMs = TIMEOUT_MS } = {}): Promise<string> {
  const deadlines = new Deadlines(systemClock(), timeoutMs);
  try {
    return await readBodyText(request, LIMIT_BYTES, deadlines);
  } finally {
    deadlines.stop();
  }
}

/** A request with a streamed body, which has a Content-Length if `sized`. */
function requestOf(
  text: string,
  { sized }: { readonly sized: boolean },
): { request: Request; wasCancelled: () => boolean } {
  let cancelled = false;
  const bytes = new TextEncoder().encode(text);
  let offset = 0;
  const body = new ReadableStream<Uint8Array>({
    pull(controller): void {
      if (offset >= bytes.length) return controller.close();
      // One byte at a time splits multi-byte characters.
      controller.enqueue(bytes.slice(offset, offset + 1));
      offset += 1;
    },
    cancel(): void {
      cancelled = true;
    },
  });
  const headers = sized ? { "content-length": String(bytes.length) } : {};
  const request = new Request("http://a/", { method: "POST", body, headers });
  return { request, wasCancelled: () => cancelled };
}

/** A request whose body sends one byte, and then nothing until it is disposed. It announces more if `sized`. */
function stalledRequest({ sized }: { readonly sized: boolean }): Disposable & { request: Request } {
  let end = (): void => {};
  const body = new ReadableStream<Uint8Array>({
    start(controller): void {
      controller.enqueue(new Uint8Array(1));
      end = () => controller.close();
    },
  });
  const headers = sized ? { "content-length": String(LIMIT_BYTES) } : {};
  return { request: new Request("http://a/", { method: "POST", body, headers }), [Symbol.dispose]: end };
}

for (const { framing, sized } of [{ framing: "with a length", sized: true }, { framing: "in chunks", sized: false }]) {
  Deno.test(`readBodyText() accepts a body ${framing} up to its limit`, async () => {
    // Five bytes in UTF-8.
    const { request } = requestOf("büß", { sized });

    assertEquals(await readWithLimit(request), "büß");
  });

  Deno.test(`readBodyText() refuses a body ${framing} over its limit`, async () => {
    const { request } = requestOf("x".repeat(LIMIT_BYTES + 1), { sized });

    const error = await assertRejects(() => readWithLimit(request), Problem);

    assertEquals(error.code, "too_large");
    assertEquals(error.status, 413);
  });

  Deno.test(`readBodyText() times out on a stalled body ${framing}`, async () => {
    using stalled = stalledRequest({ sized });

    const error = await assertRejects(() => readWithLimit(stalled.request, { timeoutMs: 1 }), Problem);

    assertEquals(error.code, "request_timeout");
    assertEquals(error.status, 408);
  });
}

Deno.test("readBodyText() stops reading at its limit", async () => {
  const { request, wasCancelled } = requestOf("x".repeat(1000), { sized: false });

  await assertRejects(() => readWithLimit(request), Problem);

  assert(wasCancelled());
});

Deno.test("readBodyText() treats a missing body as empty", async () => {
  assertEquals(await readWithLimit(new Request("http://a/")), "");
});

Deno.test("parseJsonObject() parses an object", () => {
  assertEquals(parseJsonObject('{"a":1}'), { a: 1 });
});

Deno.test("parseJsonObject() treats an empty text as an empty object", () => {
  assertEquals(parseJsonObject(""), {});
});

Deno.test("parseJsonObject() refuses invalid JSON", () => {
  for (const text of ["{", " ", "\0"]) {
    const error = assertThrows(() => parseJsonObject(text), Problem);

    assertEquals(error.code, "bad_request", text);
  }
});

Deno.test("parseJsonObject() refuses JSON that is not an object", () => {
  for (const text of ["null", "[]", "1", '"a"']) {
    const error = assertThrows(() => parseJsonObject(text), Problem);

    assertEquals(error.code, "bad_request", text);
  }
});
