/**
 * The webhook's persistent state and its reducer: the target, the queue of undelivered messages, and a record of what
 * has been announced. Queue and record change in one command, so a new leader neither repeats nor skips an
 * announcement.
 *
 * The types are stored as JSON, in the Raft log and in a file. Do not rename their fields.
 *
 * @module
 */
import { valuePart } from "../../platform/state/machine.ts";
import type { FindingCode, SymptomJson } from "../../status/finding_schemas.ts";

/** Beyond this, the oldest messages are dropped. */
export const MAX_WAITING_MESSAGES = 100;

export interface WebhookTarget {
  readonly url: string;
  /** Signs each message. */
  readonly secret: string;
}

/** The part of a finding that a message contains. */
export type AnnouncedFinding = Pick<
  SymptomJson,
  "code" | "severity" | "member" | "subject" | "title" | "text" | "command"
>;

/** The content of a message. docs/operate/monitoring.md describes the fields. */
export type WebhookNotification =
  & { readonly severity: SymptomJson["severity"]; readonly text: string }
  & (
    | { readonly event: "test" }
    | { readonly event: "finding.began" | "finding.ended"; readonly finding: AnnouncedFinding }
    | { readonly event: "primary.changed"; readonly change: { readonly epoch: number } }
  );

/** A notification in its envelope. The ID stays the same across retries, so a receiver can discard duplicates. */
export type WebhookMessage = WebhookNotification & {
  readonly id: string;
  readonly timestamp: string;
  readonly cluster: string;
};

export interface WebhookState {
  /** Null while the webhook is off. The lists are then empty. */
  readonly target: WebhookTarget | null;
  /** The number of messages ever queued. It serves as a version: see the `add` command. */
  readonly count: number;
  /** The epoch of the last change of primary that was announced. */
  readonly epoch: number;
  /** The findings that were announced as begun, and not yet as ended. At most one for each `findingKey`. */
  readonly open: readonly AnnouncedFinding[];
  /** Not delivered yet, oldest first. */
  readonly waiting: readonly WebhookMessage[];
  /** The number of messages that were discarded because the queue was full. */
  readonly dropped: number;
  /** Why the last delivery failed; null if it succeeded. */
  readonly failure: string | null;
}

export type WebhookCommand =
  /** Sets or removes the target. A webhook that is turned on announces the changes of primary after `epoch`. */
  | { readonly type: "set"; readonly target: WebhookTarget | null; readonly epoch: number }
  /** Queues a message. Ignored unless `count` is the state's, which rejects a message derived from an older state. */
  | { readonly type: "add"; readonly count: number; readonly message: WebhookMessage }
  /** Records an attempt to deliver a message. `failure` is null if it succeeded. */
  | { readonly type: "tried"; readonly id: string; readonly failure: string | null };

export const NO_WEBHOOK: WebhookState = {
  target: null,
  count: 0,
  epoch: 0,
  open: [],
  waiting: [],
  dropped: 0,
  failure: null,
};

/** The webhook's part of the replicated state machine. */
export const WEBHOOK = valuePart<WebhookState, WebhookCommand, { readonly kind: "done" }>({
  id: 16,
  name: "webhook",
  empty: NO_WEBHOOK,
  apply: (state, command) => ({ state: applyToWebhook(state, command), result: { kind: "done" } }),
});

/** Returns the state after a command. */
export function applyToWebhook(state: WebhookState, command: WebhookCommand): WebhookState {
  switch (command.type) {
    case "set":
      return setTarget(state, command.target, command.epoch);
    case "add":
      if (state.target === null || command.count !== state.count) return state;
      return recordAnnouncement(enqueue(state, command.message), command.message);
    case "tried":
      return recordAttempt(state, command.id, command.failure);
  }
}

function setTarget(state: WebhookState, target: WebhookTarget | null, epoch: number): WebhookState {
  // A new URL inherits the messages that the old one did not accept.
  if (target && state.target) return { ...state, target, failure: null };

  // Turning the webhook on or off starts afresh. The count is kept, so that a stale `add` stays stale.
  return { ...NO_WEBHOOK, target, epoch, count: state.count };
}

function enqueue(state: WebhookState, message: WebhookMessage): WebhookState {
  const isFull = state.waiting.length === MAX_WAITING_MESSAGES;
  return {
    ...state,
    count: state.count + 1,
    waiting: [...state.waiting, message].slice(-MAX_WAITING_MESSAGES),
    dropped: isFull ? state.dropped + 1 : state.dropped,
  };
}

function recordAnnouncement(state: WebhookState, message: WebhookMessage): WebhookState {
  switch (message.event) {
    case "test":
      return state;
    case "primary.changed":
      return { ...state, epoch: message.change.epoch };
    case "finding.began":
      // A finding begins again when its severity changes, and then replaces its earlier entry.
      return { ...state, open: [...withoutFinding(state.open, message.finding), message.finding] };
    case "finding.ended":
      return { ...state, open: withoutFinding(state.open, message.finding) };
  }
}

function recordAttempt(state: WebhookState, id: string, failure: string | null): WebhookState {
  // The message may have been dropped, or delivered by another leader, during the attempt.
  if (!state.waiting.some((message) => message.id === id)) return state;
  if (failure !== null) return { ...state, failure };
  return { ...state, failure: null, waiting: state.waiting.filter((message) => message.id !== id) };
}

function withoutFinding(findings: readonly AnnouncedFinding[], removed: AnnouncedFinding): AnnouncedFinding[] {
  return findings.filter((finding) => findingKey(finding) !== findingKey(removed));
}

/** Findings about routers that belong to no node. Each subject is announced by itself, so none can hide another. */
const KEYED_BY_SUBJECT: readonly FindingCode[] = [
  "router_standby_unreachable",
  "standalone_router_failing",
  "standalone_router_intermittent",
  "standalone_router_untested",
  "standalone_router_certificate",
  "standalone_router_lost",
];

/** What a finding is about: its node, or else its subject where that tells findings apart. */
export function findingOwner({ code, member, subject }: AnnouncedFinding): string | null {
  return KEYED_BY_SUBJECT.includes(code) ? subject ?? null : member;
}

/** The identity of a finding over time. Its wording and its severity may change. */
export function findingKey(finding: AnnouncedFinding): string {
  return `${finding.code} ${findingOwner(finding)}`;
}
