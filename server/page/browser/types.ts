/**
 * The types of the page's scripts. No browser gets this file; `deno task check` holds the scripts to it, and so to the
 * API's schemas.
 *
 * @module
 */
import type * as api from "../../schemas/mod.ts";

export type * from "../../schemas/mod.ts";

/** What to show: an element, a text, nothing, or several of these. */
export type Markup = Tag | string | number | null | false | readonly Markup[];

/** An element. `key` tells it from its siblings, `on…` are handlers, and `style` holds CSS properties. */
export interface Tag {
  readonly name: string;
  readonly props: Readonly<Record<string, unknown>>;
  readonly children: readonly Markup[];
}

/** The answers that views read, by path. */
export interface ViewAnswers {
  history: api.JsonOf<typeof api.HISTORY_RESPONSE>;
  versions: api.JsonOf<typeof api.CONFIG_VERSIONS_RESPONSE>;
  audit: api.JsonOf<typeof api.AUDIT_RESPONSE>;
  config: api.ConfigJson;
  backups: api.BackupsJson;
  sessions: api.SessionsJson;
  slots: api.JsonOf<typeof api.SLOTS_RESPONSE>;
  log: api.LogPageJson;
  demo: { readonly value: string };
}

/** The last answer to a view's request, and why the newest attempt failed. */
export interface ViewAnswer<T> {
  readonly value: T | null;
  readonly error: string | null;
}

/** All that changes while the page is open. */
export interface PageState {
  token: string | null;
  /** Why the last token was refused. */
  refusal: string | null;
  overview: api.OverviewJson | null;
  /** When the overview arrived, by `performance.now()`. */
  arrivedAtMs: number;
  /** Why no node answers. */
  silence: string | null;
  /** The parts of the address after `#/`. */
  route: readonly string[];
  answers: { readonly [K in keyof ViewAnswers]?: ViewAnswer<ViewAnswers[K]> };
  samples: readonly api.ChartSampleJson[];
  /** The time in the charts that the pointer is on. */
  pointedAtMs: number | null;
  replay: { readonly step: number; readonly isPlaying: boolean };
  dialog: ActionDialog | null;
  /** The room for the picture. */
  pictureRem: number;
  isDemo: boolean;
}

/** What views and actions can do. */
export interface PageApp {
  readonly state: Readonly<PageState>;
  update(changes: Partial<PageState>): void;
  /** Calls the node that the page follows. Rejects with a text for people. */
  call<T>(method: string, path: string, body?: object): Promise<T>;
  /** Whether the page can go on with another node. */
  canMove(): boolean;
}

/** What a view is drawn from. */
export interface ViewInput {
  readonly app: PageApp;
  readonly overview: api.OverviewJson;
  /** By the node's clock. */
  readonly nowMs: number;
}

/** One address of the page. */
export interface PageView {
  /** The paths that it reads again and again while it is shown. */
  reads(input: ViewInput): Partial<Record<keyof ViewAnswers, string>>;
  render(input: ViewInput): Markup;
}

/** The values of a dialog's fields, by name. */
export type FieldValues = Readonly<Record<string, string>>;

/** Something that the operator can do. */
export interface PageAction {
  readonly title: string;
  /** The label of the button that does it. */
  readonly verb: string;
  readonly right: api.OverviewJson["right"];
  readonly fields?: readonly {
    readonly name: string;
    readonly label: string;
    readonly value?: string;
    readonly type?: "datetime-local";
    readonly options?: readonly (readonly [value: string, label: string])[];
    readonly isRequired?: boolean;
  }[];
  /** The line that does the same in a terminal. */
  command(values: FieldValues): string;
  /** The dry run. Rejects with the reason if the action would be refused. */
  plan(app: PageApp, values: FieldValues): Promise<ActionPlan>;
}

/** What would happen. */
export interface ActionPlan {
  readonly effects: readonly string[];
  /** Does exactly that. Null if there is nothing to do. */
  readonly run: (() => Promise<ActionOutcome>) | null;
}

/** What has happened, and the command that comes next. */
export interface ActionOutcome {
  readonly text: string;
  readonly command?: string;
}

/** An open dialog. */
export interface ActionDialog {
  readonly action: PageAction;
  readonly values: FieldValues;
  readonly stage:
    | { readonly kind: "editing" | "outdated" | "planning" | "running" }
    | {
      readonly kind: "planned";
      readonly plan: ActionPlan;
      /** The epoch that it was made in. */
      readonly epoch: number | undefined;
    }
    | { readonly kind: "done"; readonly outcome: ActionOutcome }
    | { readonly kind: "refused" | "failed"; readonly why: string };
}

/** A node in the picture. */
export interface SceneNode {
  readonly id: number;
  readonly name: string;
  readonly role: string;
  readonly state: string;
  readonly note: string;
  readonly tone: "primary" | "ok" | "warning" | "down";
  /** Whom it streams from, and the words on that line. */
  readonly stream: {
    readonly from: number;
    readonly label: string;
    readonly isLate: boolean;
  } | null;
  readonly router: {
    readonly label: string;
    readonly isWaiting: boolean;
    readonly flows: readonly {
      readonly to: number;
      readonly kind: "writes" | "reads" | "idle";
    }[];
  } | null;
}
