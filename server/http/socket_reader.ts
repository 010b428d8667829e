import type net from "node:net";

/** Reads a socket chunk by chunk. */
export interface SocketReader {
  /** Returns the next chunk; null at the end. One call at a time. */
  read(): Promise<Uint8Array | null>;
  /** Ends the reading. A chunk that has arrived can still be read. */
  stop(): void;
}

/**
 * Reads a socket with backpressure: it is paused while a chunk waits for its reader.
 *
 * @param socket The socket.
 */
export function createSocketReader(socket: net.Socket): SocketReader {
  let unread: Uint8Array | null = null;
  let deliver: ((chunk: Uint8Array | null) => void) | null = null;
  let isOver = false;
  const take = (chunk: Uint8Array): void => {
    if (deliver === null) {
      unread = chunk;
      return void socket.pause();
    }
    deliver(chunk);
    deliver = null;
  };
  const stop = (): void => {
    isOver = true;
    socket.off("data", take);
    deliver?.(null);
  };
  socket.on("data", take).once("end", stop).once("close", stop);
  return {
    read(): Promise<Uint8Array | null> {
      if (unread === null && !isOver) {
        return new Promise((resolve) => deliver = resolve);
      }
      const chunk = unread;
      unread = null;
      socket.resume();
      return Promise.resolve(chunk);
    },
    stop,
  };
}
