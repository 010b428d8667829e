/**
 * What the router knows of a session whose messages it can read: one in plaintext, or one whose TLS it terminates. Only
 * such a session can move to another server.
 *
 * @module
 */
import type { Epoch } from "../../../../pg/cluster/mod.ts";
import { rawIntegerAt, type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import type { SessionSnapshot } from "../scripts/inspect_session.ts";
import type { SessionCredential } from "../scripts/log_in.ts";
import type { MoveBlocker } from "../scripts/move_blocker.ts";
import { BackendParser } from "../wire/backend_parser.ts";
import { FrontendParser } from "../wire/frontend_parser.ts";
import type { CancelRequest, StartupParameters } from "../wire/startup.ts";

/** A session on its way to another server. */
interface SessionMove {
  /** The epoch of the primary that the session leaves; 0 for a standby. */
  readonly epoch: Epoch;
  /** Whether the client has sent something, and so waits. */
  isClientWaiting: boolean;
  /** How often a server could not be reached or was not ready, and the last reason. */
  failures: number;
  failure: string;
}

/** The protocol state of a session. It outlives the server connection when the session moves. */
export class ReadableSession {
  readonly frontend = new FrontendParser();
  readonly backend = new BackendParser();
  /** The client's startup packet. */
  readonly startup: RawText;
  /** What the client logged in with; null until the login has completed. */
  credential: SessionCredential | null = null;
  /** The present server's pid and cancel key, if the client has those of an earlier one. */
  movedKey: CancelRequest | null = null;
  /** The result of the last inspection, valid until the client sends more. */
  inspected: SessionSnapshot | MoveBlocker | null = null;
  /** The custom settings that earlier moves have restored. PostgreSQL lists one only while its library is loaded. */
  carriedSettings: readonly RawText[] = [];
  /** Whether the style of dates or strings has changed since the client has prepared a statement. */
  hasStyleChanged = false;
  /**
   * The parameters that a move has changed. They are sent with the next response, because an idle client expects no
   * message.
   */
  pendingParameterStatus: RawText = "";
  /** The IDs of the stale statements whose error the client has got. */
  readonly staleErrors: RawText[] = [];
  /** Set from the hold until the session resumes or is closed. */
  move: SessionMove | null = null;

  /** `bytes` has the startup packet, and whatever came with it. */
  constructor(bytes: Uint8Array, readonly login: StartupParameters) {
    const size = rawIntegerAt(rawTextOf(bytes, 0, 4));
    this.startup = rawTextOf(bytes, 0, size);
    this.frontend.parse(bytes.subarray(size), bytes.length - size);
  }
}
