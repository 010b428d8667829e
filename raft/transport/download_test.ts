// A node streams a named download from a peer, over the HTTP transport on localhost. `withNodes()` starts one node for
// each set of options.

import { assertEquals, assertGreater, assertRejects } from "@std/assert";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { type TransportTestNode, withNodes } from "../../tests/kits/raft/http/transport_kit.ts";
import { HandshakeRefusedError } from "./protocol.ts";
import type { HttpTransportOptions } from "./transport.ts";

const CHUNK = new Uint8Array(64 * 1024).fill(7);
const TIMEOUTS = { idleTimeoutMs: 10_000 };

/** The sending end of a download. */
interface Source {
  /** The options of a node that serves it. */
  readonly options: Partial<HttpTransportOptions>;
  pulledChunks(): number;
  isCancelled(): boolean;
}

/** A download named "data" that sends some chunks, and then ends or stalls. */
function createSource({ chunks, stalls = false }: { chunks: number; stalls?: boolean }): Source {
  let pulled = 0;
  let isCancelled = false;
  const open = (): ReadableStream<Uint8Array<ArrayBuffer>> =>
    new ReadableStream({
      pull: (controller) => {
        pulled += 1;
        if (pulled <= chunks) return controller.enqueue(CHUNK);
        return stalls ? new Promise(() => {}) : controller.close();
      },
      cancel: () => {
        isCancelled = true;
      },
    });
  return {
    options: { onDownload: (name) => Promise.resolve(name === "data" ? open() : null) },
    pulledChunks: () => pulled,
    isCancelled: () => isCancelled,
  };
}

function peerOf({ id, address }: TransportTestNode): { id: number; address: string } {
  return { id, address };
}

/** Reads a download to its end, and returns its size. */
async function countBytes(download: AsyncIterable<Uint8Array>): Promise<number> {
  let bytes = 0;
  for await (const chunk of download) bytes += chunk.length;
  return bytes;
}

/** Waits until nothing was pulled from a source for more than 20 polls in a row. */
function untilPaused(source: Source): Promise<void> {
  let idlePolls = 0;
  let pulledBefore = 0;
  return waitFor("the sender pauses", () => {
    idlePolls = source.pulledChunks() === pulledBefore ? idlePolls + 1 : 0;
    pulledBefore = source.pulledChunks();
    return idlePolls > 20;
  });
}

Deno.test("download() receives everything that the peer sends", async () => {
  const source = createSource({ chunks: 50 });
  await withNodes([{}, source.options], async (receiver, sender) => {
    const bytes = await countBytes(receiver.transport.download(peerOf(sender), "data", TIMEOUTS));

    assertEquals(bytes, 50 * CHUNK.length);
  });
});

Deno.test("download() gives nothing to a node that does not know the secret", async () => {
  const source = createSource({ chunks: 1 });
  const secret = new TextEncoder().encode("a guess");
  await withNodes([{ secret }, source.options], async (receiver, sender) => {
    const download = receiver.transport.download(peerOf(sender), "data", TIMEOUTS);

    const error = await assertRejects(() => countBytes(download), HandshakeRefusedError);
    assertEquals(error.reason, "wrong_secret");
    assertEquals(source.pulledChunks(), 0);
  });
});

Deno.test("download() is refused for an unknown name", async () => {
  const source = createSource({ chunks: 1 });
  await withNodes([{}, source.options], async (receiver, sender) => {
    const download = receiver.transport.download(peerOf(sender), "other", TIMEOUTS);

    await assertRejects(() => countBytes(download), HandshakeRefusedError);
  });
});

Deno.test("download() fails when the sender stalls for idleTimeoutMs", async () => {
  const source = createSource({ chunks: 3, stalls: true });
  await withNodes([{}, source.options], async (receiver, sender) => {
    const download = receiver.transport.download(peerOf(sender), "data", { idleTimeoutMs: 150 });

    await assertRejects(() => countBytes(download), Error, "sent no data for 150 ms");
  });
});

Deno.test("download() pauses the sender while nothing is read", async () => {
  const source = createSource({ chunks: Infinity });
  await withNodes([{}, source.options], async (receiver, sender) => {
    await using download = receiver.transport.download(peerOf(sender), "data", TIMEOUTS);

    await download.next();

    await untilPaused(source);
    assertGreater(source.pulledChunks(), 0);
  });
});

Deno.test("download() cancels a paused sender when the reader leaves its loop", async () => {
  const source = createSource({ chunks: Infinity });
  await withNodes([{}, source.options], async (receiver, sender) => {
    for await (const _chunk of receiver.transport.download(peerOf(sender), "data", TIMEOUTS)) {
      await untilPaused(source);
      break;
    }

    await waitFor("the sender is cancelled", source.isCancelled);
  });
});

Deno.test("download() stops at both ends when it is aborted", async () => {
  const source = createSource({ chunks: Infinity });
  await withNodes([{}, source.options], async (receiver, sender) => {
    const abort = new AbortController();
    const download = receiver.transport.download(peerOf(sender), "data", { ...TIMEOUTS, signal: abort.signal });
    await download.next();

    abort.abort(new Error("enough"));

    await assertRejects(() => countBytes(download));
    await waitFor("the sender is cancelled", source.isCancelled);
  });
});
