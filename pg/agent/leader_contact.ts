import type { AgentContext } from "./agent_context.ts";

/** Contact with the Raft leader. */
export interface WithContact extends AgentContext {
  readonly contact: {
    /** Whether a read-index has succeeded since the process started (R15). */
    isConfirmed: boolean;
    leaderSeenAtMs: number;
    isRequesting: boolean;
  };
}

/** Creates `agent.contact`. */
export function createContactPart(nowMs: number): WithContact["contact"] {
  return { isConfirmed: false, leaderSeenAtMs: nowMs, isRequesting: false };
}

/** Waits for a read-index. After it the agent may act on the replicated state (R15). */
export async function confirmClusterState(
  { contact, options }: WithContact,
): Promise<void> {
  await options.ports.confirm();
  contact.isConfirmed = true;
}

/** Records contact if a leader is known. */
export function noteKnownLeader(
  { contact, options }: WithContact,
  nowMs: number,
): void {
  if (options.ports.hasLeader()) contact.leaderSeenAtMs = nowMs;
}

/** Confirms contact with the quorum, dated at the start of the request. */
export function requestContact(
  { contact, options, tasks }: WithContact,
  nowMs: number,
): void {
  if (contact.isRequesting) return;
  contact.isRequesting = true;
  tasks.own(
    options.ports.confirm().then(() => {
      contact.leaderSeenAtMs = nowMs;
    }).catch(() => {}).finally(() => {
      contact.isRequesting = false;
    }),
  );
}
