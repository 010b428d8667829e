import { assert, assertEquals, assertRejects } from "@std/assert";
import { present } from "../../base/mod.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { type TransportTestNode, withNodes } from "../../tests/kits/raft/http/transport_kit.ts";
import { HandshakeRefusedError } from "./protocol.ts";
import type { HttpTransportOptions } from "./transport.ts";

const PIECE = new Uint8Array(64 * 1024).fill(7);
const TIMEOUTS = { idleTimeoutMs: 10_000 };

interface Source {
  readonly options: Partial<HttpTransportOptions>;
  /** How often it was asked for a piece. */
  asked(): number;
  isCancelled(): boolean;
}

/** Sends pieces as long as they are read; silent after `count` of them, or at its end. */
function source(count: number, end: "ends" | "is silent"): Source {
  let asked = 0;
  let isCancelled = false;
  const feed = (): ReadableStream<Uint8Array<ArrayBuffer>> =>
    new ReadableStream({
      pull: (controller) => {
        asked += 1;
        if (asked <= count) return controller.enqueue(PIECE);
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

async function read(
  a: TransportTestNode | undefined,
  b: TransportTestNode | undefined,
  name = "data",
  timeouts = TIMEOUTS,
): Promise<number> {
  const peer = { id: 2, address: present(b, "node 2").address };
  const { transport } = present(a, "node 1");
  let bytes = 0;
  for await (const piece of transport.download(peer, name, timeouts)) {
    bytes += piece.length;
  }
  return bytes;
}

Deno.test("download() brings all that a peer sends, to its end", async () => {
  const { options } = source(50, "ends");
  await withNodes([{}, options], async (a, b) => {
    assertEquals(await read(a, b), 50 * PIECE.length);
  });
});

Deno.test("download() gives nothing to a node that does not know the secret", async () => {
  const { options, asked } = source(1, "ends");
  const guess = { secret: new TextEncoder().encode("a guess") };
  await withNodes([guess, options], async (a, b) => {
    const error = await read(a, b).catch((cause) => cause);
    assert(error instanceof HandshakeRefusedError);
    assertEquals([error.reason, asked()], ["wrong_secret", 0]);
  });
});

Deno.test("download() refuses unknown names", async () => {
  const { options } = source(1, "ends");
  await withNodes([{}, options], async (a, b) => {
    await assertRejects(() => read(a, b, "other"), HandshakeRefusedError);
  });
});

Deno.test("download() gives up on a sender that is silent for too long", async () => {
  const { options } = source(3, "is silent");
  await withNodes([{}, options], async (a, b) => {
    await assertRejects(() => read(a, b, "data", { idleTimeoutMs: 150 }), Error, "sent no data for 150 ms");
  });
});

Deno.test("download() applies backpressure to the sender, and ends it with the reader", async () => {
  const endless = source(Infinity, "ends");
  await withNodes([{}, endless.options], async (a, b) => {
    const peer = { id: 2, address: present(b, "node 2").address };
    const { transport } = present(a, "node 1");
    let sinceLast = 0;
    let last = 0;
    for await (const _piece of transport.download(peer, "data", TIMEOUTS)) {
      // A slow reader: what is under way is bounded, so the sender comes to a stand.
      await waitFor("the sender waits", () => {
        sinceLast = endless.asked() === last ? sinceLast + 1 : 0;
        last = endless.asked();
        return sinceLast > 20;
      });
      break;
    }
    assert(endless.asked() > 0);
    await waitFor("the sender is told", endless.isCancelled);
  });
});

Deno.test("download() ends when it is aborted", async () => {
  const endless = source(Infinity, "ends");
  await withNodes([{}, endless.options], async (a, b) => {
    const ending = new AbortController();
    const peer = { id: 2, address: present(b, "node 2").address };
    const pieces = present(a, "node 1").transport.download(peer, "data", { ...TIMEOUTS, signal: ending.signal });
    await pieces.next();
    ending.abort(new Error("enough"));
    await assertRejects(async () => {
      while (!(await pieces.next()).done);
    });
    await waitFor("the sender is told", endless.isCancelled);
  });
});
