/**
 * Carries one direction of a connection in a download, which is a one-way stream that one node requests from another.
 *
 * A download is aborted when it is idle, but an SQL session may be idle for hours. So the bytes travel in frames, each
 * a two-byte big-endian length and a payload, and empty frames keep the download alive.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import {
  type Clock,
  dataViewOf,
  messageOf,
  nullIfClosed,
  nullIfSystemError,
  withTimeout,
  writeAll,
} from "../../../base/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";

/** Well below the idle limit of a download. */
const KEEP_ALIVE_MS = 5000;
const HEADER_BYTES = 2;
const MAX_PAYLOAD_BYTES = 0xffff;

/** The body of a download. Each chunk is one whole frame. */
export type TunnelFrames = ReadableStream<Uint8Array<ArrayBuffer>>;

/** How a download into a connection has ended. */
export type DownloadOutcome =
  | { readonly kind: "finished" }
  /** It failed before anything was written to the connection. */
  | { readonly kind: "unreachable"; readonly reason: string }
  /** It failed later, possibly in the middle of a message. */
  | { readonly kind: "interrupted"; readonly reason: string };

/** Streams what a connection sends as frames. If the peer cancels the stream, that closes the connection. */
export function framesOf(connection: Deno.Conn, clock: Clock): TunnelFrames {
  const buffer = new Uint8Array(HEADER_BYTES + MAX_PAYLOAD_BYTES);
  // A read that outlasts the keep-alive interval stays pending for the next pull.
  let pendingRead: Promise<number | "closed"> | null = null;

  async function readPayload(): Promise<number | "closed"> {
    // A read error, such as a reset, ends the session just as a regular close does.
    const size = await connection.read(buffer.subarray(HEADER_BYTES)).catch(nullIfClosed).catch(nullIfSystemError);
    return size ?? "closed";
  }

  return new ReadableStream({
    async pull(output): Promise<void> {
      pendingRead ??= readPayload();
      const completed = await withTimeout(pendingRead, { clock, timeoutMs: KEEP_ALIVE_MS });
      if (!completed) return output.enqueue(new Uint8Array(HEADER_BYTES));

      pendingRead = null;
      const size = completed.value;
      if (size === "closed") return output.close();
      dataViewOf(buffer).setUint16(0, size);
      // Copy the frame, because the next read reuses the buffer.
      output.enqueue(buffer.slice(0, HEADER_BYTES + size));
    },
    cancel: () => connection[Symbol.dispose](),
  });
}

/** Downloads frames from another node, and writes their payloads to a connection until the download ends. */
export async function downloadInto(
  connection: Deno.Conn,
  node: LocalNode,
  peerId: number,
  name: string,
): Promise<DownloadOutcome> {
  const peer = node.otherMembers().find(({ id }) => id === peerId);
  if (!peer) return { kind: "unreachable", reason: "the node is not a member of the cluster" };

  let hasWritten = false;
  try {
    for await (const payload of payloadsOf(node.peers.download(peer, name, node.signal))) {
      hasWritten = true;
      // Keep downloading if the connection has closed. Its last bytes are still in transit in the other direction, and
      // the other end closes after it has delivered them.
      await writeAll(connection, payload).catch(nullIfClosed);
    }
    return { kind: "finished" };
  } catch (error) {
    return { kind: hasWritten ? "interrupted" : "unreachable", reason: messageOf(error) };
  }
}

/** Reassembles frames from chunks of any size, and yields the payloads that are not empty. */
async function* payloadsOf(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let unread: Uint8Array = new Uint8Array();
  for await (const chunk of chunks) {
    unread = Buffer.concat([unread, chunk]);
    while (unread.length >= HEADER_BYTES) {
      const frameEnd = HEADER_BYTES + dataViewOf(unread).getUint16(0);
      if (unread.length < frameEnd) break;
      if (frameEnd > HEADER_BYTES) yield unread.subarray(HEADER_BYTES, frameEnd);
      unread = unread.subarray(frameEnd);
    }
  }
}
