/**
 * Adapts a socket to the interface that scripts use: whole protocol messages instead of bytes.
 *
 * @module
 */
import { bytesOfRawText, MessageReader, type RawMessage, type RawText } from "../../../../pg/protocol/mod.ts";
import type { RouterScript, ScriptConnection } from "../scripts/exchange.ts";
import { LENGTH_BYTES } from "../wire/framing.ts";
import type { Socket } from "./sockets.ts";

/** A script's connection over a socket. It reads at most `remainingBytes`. */
export class SocketConnection implements ScriptConnection {
  readonly asyncMessages: RawMessage[] = [];
  readonly #reader = new MessageReader();

  constructor(private readonly socket: Socket, private remainingBytes: number) {}

  /** What was read beyond the last message. */
  get unread(): RawText {
    return this.#reader.unread;
  }

  certificateHash(): RawText | null {
    return this.socket.tls?.certificateHash() ?? null;
  }

  send(text: RawText): RouterScript<void> {
    return this.socket.sendAll(bytesOfRawText(text));
  }

  *receive(): RouterScript<RawMessage> {
    for (;;) {
      const message = this.#reader.take((length) => {
        if (length < LENGTH_BYTES) throw new Error("invalid message length");
      });
      if (message) return message;
      // The thread's other sessions get their turn between two reads.
      yield* this.socket.until("readable");
      const bytes = yield* this.socket.receiveSome();
      this.remainingBytes -= bytes.length;
      if (this.remainingBytes < 0) throw new Error("received too much data");
      this.#reader.push(bytes);
    }
  }
}
