import type { SymptomJson } from "../../ha/schemas.ts";
import { valuePart } from "../../platform/state/machine.ts";

/** Beyond this, the oldest messages are dropped. */
export const MAX_WAITING_MESSAGES = 100;

export interface WebhookTarget {
  readonly url: string;
  readonly secret: string;
}

export type ToldFinding = Pick<SymptomJson, "code" | "severity" | "member" | "title" | "text" | "command">;

/** What happened. docs/guides/alerts.md describes the fields. */
export type News =
  & { readonly severity: SymptomJson["severity"]; readonly text: string }
  & (
    | { readonly event: "test" }
    | { readonly event: "finding.began" | "finding.ended"; readonly finding: ToldFinding }
    | { readonly event: "primary.changed"; readonly change: { readonly epoch: number } }
  );

export type WebhookMessage = News & { readonly id: string; readonly timestamp: string; readonly cluster: string };

export interface WebhookState {
  readonly target: WebhookTarget | null;
  /** Counts the messages, so that one which was made from an older state is refused. */
  readonly count: number;
  /** The last change of primary that has a message. */
  readonly epoch: number;
  /** The findings whose begin has a message, and whose end has none: at most one for each code and member. */
  readonly open: readonly ToldFinding[];
  /** Not delivered yet, oldest first. */
  readonly waiting: readonly WebhookMessage[];
  readonly dropped: number;
  /** Why the last delivery failed. */
  readonly failure: string | null;
}

export type WebhookCommand =
  | { readonly type: "set"; readonly target: WebhookTarget | null; readonly epoch: number }
  | { readonly type: "add"; readonly count: number; readonly message: WebhookMessage }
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

export const WEBHOOK = valuePart<WebhookState, WebhookCommand, { readonly kind: "done" }>({
  id: 16,
  name: "webhook",
  empty: NO_WEBHOOK,
  apply: (state, command) => ({ state: applyToWebhook(state, command), result: { kind: "done" } }),
});

export function applyToWebhook(state: WebhookState, command: WebhookCommand): WebhookState {
  if (command.type === "set") {
    const { target, epoch } = command;
    // A new address gets what the old one has missed.
    return { ...target && state.target ? state : { ...NO_WEBHOOK, count: state.count, epoch }, target, failure: null };
  }
  if (command.type === "tried") {
    const { id, failure } = command;
    const others = state.waiting.filter((one) => one.id !== id);
    if (others.length === state.waiting.length) return state;
    return { ...state, failure, waiting: failure === null ? others : state.waiting };
  }
  const { count, message } = command;
  if (state.target === null || count !== state.count) return state;
  const open = state.open.filter((one) => !("finding" in message) || keyOf(one) !== keyOf(message.finding));
  return {
    ...state,
    count: count + 1,
    epoch: "change" in message ? message.change.epoch : state.epoch,
    open: message.event === "finding.began" ? [...open, message.finding] : open,
    waiting: [...state.waiting, message].slice(-MAX_WAITING_MESSAGES),
    dropped: state.dropped + Number(state.waiting.length === MAX_WAITING_MESSAGES),
  };
}

export function keyOf({ code, member }: ToldFinding): string {
  return `${code} ${member}`;
}
