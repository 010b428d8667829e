import type { Clock, Random } from "../../base/mod.ts";
import type { NodeId } from "../core/mod.ts";
import type { TransportEvents } from "../ports.ts";
import type { Authenticator } from "./auth.ts";
import type { PeerDialer } from "./dialer.ts";
import type { MemberKeys } from "./keys.ts";
import type { HttpTransportLimits } from "./limits.ts";
import type { HandshakeRefusal, PeerIdentity } from "./peer_protocol.ts";

/** The dependencies that all peers of a transport share. */
export interface PeerContext {
  readonly self: PeerIdentity;
  readonly authenticator: Authenticator;
  /** Null if members authenticate by the secret alone. */
  readonly keys: MemberKeys | null;
  readonly wire: PeerDialer;
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
  readonly random: Random;
  readonly events: TransportEvents;
  /** Receives a note from a peer's application layer. */
  readonly onNote: (peer: NodeId, data: Uint8Array) => void;
  /** Called once per reason, until a stream is established. */
  readonly onRefused: (peer: NodeId, reason: HandshakeRefusal) => void;
  /** Receives the description of a problem with a peer. */
  readonly onTrouble: (peer: NodeId, what: string) => void;
}
