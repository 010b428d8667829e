import { type HostPort, type Tasks, withDeadline } from "../../base/mod.ts";
import type { Message, NodeId } from "../core/mod.ts";
import { callPeer, type PeerCall } from "./call.ts";
import type { PeerContext } from "./context.ts";
import { encodeFrames } from "./encode.ts";
import { FRAME_HEADER_BYTES } from "./frame.ts";
import { HandshakeRefusedError, MESSAGE_PATH } from "./peer_protocol.ts";

/** Sends single messages as HTTP requests while there is no stream to the peer. */
export interface RequestSender {
  readonly options: RequestSenderOptions;
  /** How many requests are under way. */
  inFlight: number;
  /** How many messages were dropped so far. */
  droppedMessages: number;
}

/** Options for {@linkcode createRequestSender}. */
export interface RequestSenderOptions {
  readonly context: PeerContext;
  readonly peer: NodeId;
  readonly tasks: Tasks;
  /** Aborted when the peer is stopped. */
  readonly stopping: AbortSignal;
  /** Called when the peer refuses a request. */
  readonly onRefused: (error: HandshakeRefusedError) => void;
}

const BY_REQUEST: ReadonlySet<Message["kind"]> = new Set([
  "pre_vote",
  "pre_vote_response",
  "vote",
  "vote_response",
  "timeout_now",
]);

/**
 * Creates a request sender.
 *
 * @param options The peer and the shared dependencies.
 * @returns The sender.
 */
export function createRequestSender(
  options: RequestSenderOptions,
): RequestSender {
  return { options, inFlight: 0, droppedMessages: 0 };
}

/**
 * Sends an election message in an HTTP request. Drops any other message.
 *
 * @param sender The sender.
 * @param address The peer's address; null if unknown.
 * @param message The message.
 */
export function sendInRequest(
  sender: RequestSender,
  address: HostPort | null,
  message: Message,
): void {
  const { context, peer, tasks } = sender.options;
  const { self, authenticator, wire, limits } = context;
  const may = BY_REQUEST.has(message.kind) &&
    sender.inFlight < limits.maxRequestsInFlight;
  if (!may || address === null) {
    sender.droppedMessages += 1;
    return;
  }
  const call = { self, peer, address, authenticator, wire };
  tasks.own(attempt(sender, call, message));
}

async function attempt(
  sender: RequestSender,
  call: PeerCall,
  message: Message,
): Promise<void> {
  sender.inFlight += 1;
  try {
    await postRaftMessage(sender, call, message);
  } catch (error) {
    // No retry here: the core repeats the election.
    sender.droppedMessages += 1;
    if (!(error instanceof HandshakeRefusedError)) return;
    sender.options.onRefused(error);
  } finally {
    sender.inFlight -= 1;
  }
}

async function postRaftMessage(
  { options }: RequestSender,
  call: PeerCall,
  message: Message,
): Promise<void> {
  const { context, stopping } = options;
  const frame = encodeFrames([{ type: "message", message }]);
  const body = frame.slice(FRAME_HEADER_BYTES);
  const post = { method: "POST", path: MESSAGE_PATH, body } as const;
  await withDeadline(
    context.clock,
    context.limits.requestTimeoutMs,
    stopping,
    async (signal) => {
      const connection = await call.wire.dial(call.address, "h2", signal);
      try {
        const answer = await callPeer(call, post, connection, signal);
        await answer.response.body?.cancel();
      } finally {
        connection.close();
      }
    },
  );
}
