import type { Message, NodeId } from "../core/mod.ts";
import type { HostAndPort } from "./address.ts";
import { callPeer, type PeerCall } from "./call.ts";
import type { PeerContext } from "./context.ts";
import { withDeadline } from "./deadline.ts";
import { encodeFrames } from "./encode.ts";
import { askAcross, type Edge } from "./fault_injector.ts";
import { FRAME_HEADER_BYTES } from "./frame.ts";
import { MESSAGE_PATH, OpeningRefusedError } from "./peer_protocol.ts";
import type { Tasks } from "./tasks.ts";

/** Sends single messages as HTTP requests while there is no stream to the peer. */
export interface Courier {
  readonly options: CourierOptions;
  /** How many requests are under way. */
  inFlight: number;
  /** How many messages were dropped so far. */
  droppedMessages: number;
}

/** Options for {@linkcode createCourier}. */
export interface CourierOptions {
  readonly context: PeerContext;
  readonly peer: NodeId;
  readonly edge: Edge;
  readonly tasks: Tasks;
  /** Aborted when the peer is stopped. */
  readonly stopping: AbortSignal;
  /** Called when the peer refuses a request. */
  readonly onTurnedAway: (error: OpeningRefusedError) => void;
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
export function createCourier(options: CourierOptions): Courier {
  return { options, inFlight: 0, droppedMessages: 0 };
}

/**
 * Sends an election message in an HTTP request. Drops any other message.
 *
 * @param courier The sender.
 * @param address The peer's address; null if unknown.
 * @param message The message.
 */
export function sendByCourier(
  courier: Courier,
  address: HostAndPort | null,
  message: Message,
): void {
  const { context, peer, tasks } = courier.options;
  const { self, authenticator, wire, limits } = context;
  const may = BY_REQUEST.has(message.kind) &&
    courier.inFlight < limits.maxRequestsInFlight;
  if (!may || address === null) {
    courier.droppedMessages += 1;
    return;
  }
  const call = { self, peer, address, authenticator, wire };
  tasks.own(attempt(courier, call, message));
}

async function attempt(
  courier: Courier,
  call: PeerCall,
  message: Message,
): Promise<void> {
  courier.inFlight += 1;
  try {
    await carry(courier, call, message);
  } catch (error) {
    // No retry here: the core repeats the election.
    courier.droppedMessages += 1;
    if (!(error instanceof OpeningRefusedError)) return;
    courier.options.onTurnedAway(error);
  } finally {
    courier.inFlight -= 1;
  }
}

async function carry(
  { options }: Courier,
  call: PeerCall,
  message: Message,
): Promise<void> {
  const { context, edge, stopping } = options;
  const frame = encodeFrames([{ type: "message", message }]);
  const body = frame.slice(FRAME_HEADER_BYTES);
  const post = { method: "POST", path: MESSAGE_PATH, body } as const;
  await withDeadline(
    context.clock,
    context.limits.requestTimeoutMs,
    stopping,
    async (signal) => {
      const answer = await askAcross(edge, signal, async () => {
        const line = await call.wire.dial(call.address, "h2", signal);
        try {
          const answer = await callPeer(call, post, line, signal);
          await answer.response.body?.cancel();
        } finally {
          line.close();
        }
      });
      return answer;
    },
  );
}
