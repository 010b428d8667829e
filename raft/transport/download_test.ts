import { assert, assertEquals, assertRejects } from "@std/assert";
import { present } from "../../base/mod.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { type TransportTestNode, withNodes } from "../../tests/kits/raft/http/transport_kit.ts";
import { HandshakeRefusedError } from "./protocol.ts";
import type { HttpTransportOptions } from "./transport.ts";

const CHUNK = new Uint8Array(64 * 1024).fill(7);
const TIMEOUTS = { idleTimeoutMs: 10_000 };

interface Source {
  readonly options: Partial<HttpTransportOptions>;
  /** How many chunks were pulled. */
  asked(): number;
  isCancelled(): boolean;
}

/** A download named "data" that sends `count` chunks, and then ends or stalls. */
function source(count: number, end: "ends" | "is silent"): Source {
  let asked = 0;
  let isCancelled = false;
  const feed = (): ReadableStream<Uint8Array<ArrayBuffer>> =>
    new ReadableStream({
      pull: (controller) => {
        asked += 1;
        if (asked <= count) return controller.enqueue(CHUNK);
        if (end === "ends") return controller.close();
        return new Promise(() => {});
      },
      cancel: () => {
        isCancelled = true;
      },
    });
  return {
    options: { onDownload: (name) => Promise.resolve(name === "data" ? feed() : null) },
    asked: () => asked,
    isCancelled: () => isCancelled,
  };
}

/** Downloads from `b` to `a`, and returns the number of bytes. */
async function downloadBytes(
  a: TransportTestNode | undefined,
  b: TransportTestNode | undefined,
  name = "data",
  timeouts = TIMEOUTS,
): Promise<number> {
  const peer = { id: 2, address: present(b, "node 2").address };
  const { transport } = present(a, "node 1");
  let bytes = 0;
  for await (const chunk of transport.download(peer, name, timeouts)) {
    bytes += chunk.length;
  }
  return bytes;
}

Deno.test("download() receives everything that the peer sends", async () => {
  const { options } = source(50, "ends");
  await withNodes([{}, options], async (a, b) => {
    assertEquals(await downloadBytes(a, b), 50 * CHUNK.length);
  });
});

Deno.test("download() gives nothing to a node that does not know the secret", async () => {
  const { options, asked } = source(1, "ends");
  const guess = { secret: new TextEncoder().encode("a guess") };
  await withNodes([guess, options], async (a, b) => {
    const error = await downloadBytes(a, b).catch((cause) => cause);
    assert(error instanceof HandshakeRefusedError);
    assertEquals([error.reason, asked()], ["wrong_secret", 0]);
  });
});

Deno.test("download() refuses unknown names", async () => {
  const { options } = source(1, "ends");
  await withNodes([{}, options], async (a, b) => {
    await assertRejects(() => downloadBytes(a, b, "other"), HandshakeRefusedError);
  });
});

Deno.test("download() fails when the sender stalls for idleTimeoutMs", async () => {
  const { options } = source(3, "is silent");
  await withNodes([{}, options], async (a, b) => {
    await assertRejects(() => downloadBytes(a, b, "data", { idleTimeoutMs: 150 }), Error, "sent no data for 150 ms");
  });
});

Deno.test("download() applies backpressure to the sender, and ends it with the reader", async () => {
  const endless = source(Infinity, "ends");
  await withNodes([{}, endless.options], async (a, b) => {
    const peer = { id: 2, address: present(b, "node 2").address };
    const { transport } = present(a, "node 1");
    let idlePolls = 0;
    let last = 0;

    for await (const _piece of transport.download(peer, "data", TIMEOUTS)) {
      // The reader pauses here, so the sender must stop once the buffers are full.
      await waitFor("the sender waits", () => {
        idlePolls = endless.asked() === last ? idlePolls + 1 : 0;
        last = endless.asked();
        return idlePolls > 20;
      });
      break;
    }

    assert(endless.asked() > 0);
    await waitFor("the sender is cancelled", endless.isCancelled);
  });
});

Deno.test("download() ends when it is aborted", async () => {
  const endless = source(Infinity, "ends");
  await withNodes([{}, endless.options], async (a, b) => {
    const abort = new AbortController();
    const peer = { id: 2, address: present(b, "node 2").address };
    const chunks = present(a, "node 1").transport.download(peer, "data", { ...TIMEOUTS, signal: abort.signal });

    await chunks.next();
    abort.abort(new Error("enough"));

    await assertRejects(async () => {
      while (!(await chunks.next()).done);
    });
    await waitFor("the sender is cancelled", endless.isCancelled);
  });
});
