/**
 * What the router knows of a session whose messages it can read: one in plaintext, or one whose TLS it terminates. Only
 * such a session can move to another server.
 *
 * @module
 */
import type { Epoch } from "../../../../pg/cluster/mod.ts";
import {
  encodeRawMessage,
  rawIntegerAt,
  type RawMessage,
  type RawText,
  rawTextOf,
} from "../../../../pg/protocol/mod.ts";
import { credentialOf, type SessionCredential } from "../scripts/credential.ts";
import type { SessionSnapshot } from "../scripts/inspect_session.ts";
import type { MoveBlocker } from "../scripts/move_blocker.ts";
import { BackendParser, splitParameter } from "../wire/backend_parser.ts";
import { FrontendParser } from "../wire/frontend_parser.ts";
import { lowerAscii } from "../wire/sql_patterns.ts";
import { cancelKeyOf, type CancelRequest, type StartupParameters } from "../wire/startup.ts";

/** A session on its way to another server. */
interface SessionMove {
  /** The epoch of the primary that the session leaves; 0 for a standby. */
  readonly epoch: Epoch;
  /** Whether the client has sent something, and so waits. */
  isClientWaiting: boolean;
  /** How often a server could not be reached or was not ready, and the last reason. */
  failures: number;
  lastError: string;
}

/** The protocol state of a session. It outlives the server connection when the session moves. */
export class ProtocolState {
  readonly frontend = new FrontendParser();
  readonly backend = new BackendParser();
  /** The client's startup packet. */
  readonly startup: RawText;
  /** What the client logged in with; null until the login has completed. */
  credential: SessionCredential | null = null;
  /** The current backend's pid and cancel key; null until a move. The client still uses those of its first backend. */
  movedKey: CancelRequest | null = null;
  /** The session's state as last queried, or why it can't move. Null if unknown, or the client has since sent more. */
  inspected: SessionSnapshot | MoveBlocker | null = null;
  /** The custom settings that earlier moves have restored. PostgreSQL lists one only while its library is loaded. */
  carriedSettings: readonly RawText[] = [];
  /** Whether the style of dates or strings has changed since the client has prepared a statement. */
  hasStyleChanged = false;
  /**
   * The parameters that a move has changed. They are sent with the next response, because an idle client expects no
   * message.
   */
  #pendingParameterStatus: RawText = "";
  /** The IDs of the prepared statements that a move could not restore, once the client has received their error. */
  readonly staleErrors: RawText[] = [];
  /** Set from when the router stops reading the client for a move, until the session resumes or is closed. */
  move: SessionMove | null = null;

  /** `bytes` has the startup packet, and whatever came with it. */
  constructor(bytes: Uint8Array, readonly login: StartupParameters) {
    const size = rawIntegerAt(rawTextOf(bytes, 0, 4));
    this.startup = rawTextOf(bytes, 0, size);
    this.frontend.parse(bytes.subarray(size), bytes.length - size);
  }

  /** Whether a move requires a change to the response that was parsed last. */
  get mustAmendResponse(): boolean {
    const { moveErrorOffsets } = this.backend;
    return this.#pendingParameterStatus !== "" || (moveErrorOffsets !== null && moveErrorOffsets.length > 0);
  }

  /** Follows the client's messages. Any of them may change the session, so its last inspection is discarded. */
  parseClientBytes(bytes: Uint8Array, size: number): void {
    this.inspected = null;
    this.frontend.parse(bytes, size);
  }

  /** Follows the server's messages. Returns how many of the bytes may be forwarded. */
  parseServerBytes(bytes: Uint8Array, size: number): number {
    const { frontend, backend } = this;
    const forwardable = backend.parse(bytes, size);
    frontend.discountCopySyncs(backend);
    if (backend.hasStyleChanged && frontend.hasPrepared) this.hasStyleChanged = true;
    backend.hasStyleChanged = false;
    return forwardable;
  }

  /** Extracts the credential from the login's messages, and stops collecting them. */
  finishLogin(): void {
    const { frontend, backend } = this;
    this.credential ??= credentialOf(backend.challenges ?? [], frontend.responses ?? []);
    backend.challenges = null;
    frontend.responses = null;
  }

  beginMove(epoch: Epoch): void {
    this.move = { epoch, isClientWaiting: false, failures: 0, lastError: "" };
  }

  cancelMove(): void {
    this.move = null;
  }

  /** Adopts the backend in which `snapshot` was rebuilt, with its BackendKeyData and its asynchronous messages. */
  finishMove(snapshot: SessionSnapshot, keyData: RawText, messages: readonly RawMessage[]): void {
    const { backend } = this;
    // The client must learn of each reported parameter that differs on this server.
    const reported = messages.filter(({ type }) => type === "S").map(({ body }) => splitParameter(body));
    // The map keeps only the last value of a parameter that was reported several times.
    for (const [name, value] of new Map(reported)) {
      if (backend.parameters.get(name) === value) continue;
      backend.parameters.set(name, value);
      this.#pendingParameterStatus += encodeRawMessage("S", `${name}\0${value}\0`);
    }

    const restoredNames = snapshot.settings.explicit.map(({ name }) => lowerAscii(name));
    this.carriedSettings = restoredNames.filter((name) => name.includes("."));
    this.movedKey = cancelKeyOf(keyData);
    this.move = null;
    this.inspected = null;
    // From now on, the parser records the errors that may result from the move.
    backend.moveErrorOffsets = [];
  }

  /** Returns and clears the ParameterStatus messages that the client has yet to get. */
  takeParameterStatus(): RawText {
    const messages = this.#pendingParameterStatus;
    this.#pendingParameterStatus = "";
    return messages;
  }
}
