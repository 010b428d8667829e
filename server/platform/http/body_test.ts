import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { Deadlines, systemClock } from "../../../base/mod.ts";
import { Problem } from "./problem.ts";
import { readBodyText } from "./request_body.ts";
import { parseJsonObject } from "./route.ts";

const TIMEOUT_MS = 30_000;
const LIMIT_BYTES = 5;

/** Calls readBodyText() with a limit of five bytes, and cleans up its timer. */
async function read(request: Request, timeoutMs = TIMEOUT_MS): Promise<string> {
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

for (const sized of [true, false]) {
  const kind = sized ? "with a length" : "in chunks";

  Deno.test(`readBodyText() accepts a body ${kind} up to its limit`, async () => {
    // Five bytes in UTF-8.
    const { request } = requestOf("büß", { sized });
    assertEquals(await read(request), "büß");
  });

  Deno.test(`readBodyText() refuses a body ${kind} over its limit`, async () => {
    const { request } = requestOf("x".repeat(LIMIT_BYTES + 1), { sized });
    const error = await assertRejects(() => read(request), Problem);

    assertEquals([error.code, error.status], ["too_large", 413]);
  });
}

Deno.test("readBodyText() stops reading at its limit", async () => {
  const { request, wasCancelled } = requestOf("x".repeat(1000), { sized: false });

  await assertRejects(() => read(request), Problem);
  assert(wasCancelled());
});

for (const headers of [{}, { "content-length": "5" }]) {
  const kind = "content-length" in headers ? "with a length" : "in chunks";

  Deno.test(`readBodyText() times out on a stalled body ${kind}`, async () => {
    let end = (): void => {};
    const body = new ReadableStream<Uint8Array>({
      start: (controller) => {
        controller.enqueue(new Uint8Array(1));
        end = () => controller.close();
      },
    });
    const request = new Request("http://a/", { method: "POST", body, headers });
    const error = await assertRejects(() => read(request, 1), Problem);

    end();

    assertEquals([error.code, error.status], ["request_timeout", 408]);
  });
}

Deno.test("readBodyText() treats a missing body as empty", async () => {
  assertEquals(await read(new Request("http://a/")), "");
});

Deno.test("parseJsonObject() parses an object, and treats an empty text as an empty object", () => {
  assertEquals(parseJsonObject('{"a":1}'), { a: 1 });
  assertEquals(parseJsonObject(""), {});
});

for (const text of ["{", "null", "[]", "1", '"a"', " ", "\0"]) {
  Deno.test(`parseJsonObject() refuses ${JSON.stringify(text)}`, () => {
    const error = assertThrows(() => parseJsonObject(text), Problem);
    assertEquals(error.code, "bad_request");
  });
}
