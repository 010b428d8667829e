/**
 * The types of the page's scripts. No browser gets this file; `deno task check` holds the scripts to it, and so to the
 * routes' contracts.
 *
 * @module
 */
import type * as health from "../../health/schemas.ts";
import type { ResponseFrom, RouteName } from "../../api/mod.ts";

export type * from "../../api/mod.ts";
export type { BackupsJson } from "../../backup/schemas.ts";
export type * from "../../ha/schemas.ts";
export type * from "../../health/schemas.ts";

/** What to show: an element, a text, nothing, or several of these. */
export type Markup = Tag | string | number | null | false | readonly Markup[];

/** An element. `key` tells it from its siblings, `on…` are handlers, and `style` holds CSS properties. */
export interface Tag {
  readonly name: string;
  readonly props: Readonly<Record<string, unknown>>;
  readonly children: readonly Markup[];
}

export interface PageRequest {
  readonly route: RouteName;
  readonly method: string;
  /** With its query. */
  readonly path: string;
  readonly body: unknown;
}

/** The last answer to a view's request, and why the newest attempt failed. */
export interface ViewAnswer<T> {
  readonly value: T | null;
  readonly error: string | null;
}

/** All that changes while the page is open. */
export interface PageState {
  /** Null while nobody is signed in. */
  connection: Connection | null;
  /** Why the last token was refused. */
  refusal: string | null;
  overview: health.OverviewJson | null;
  /** When the overview arrived, by `performance.now()`. */
  arrivedAtMs: number;
  /** Why no node answers. */
  silence: string | null;
  /** The parts of the address after `#/`. */
  route: readonly string[];
  answers: { readonly [N in RouteName]?: ViewAnswer<ResponseFrom<N>> };
  samples: readonly health.ChartSampleJson[];
  /** The time in the charts that the pointer is on. */
  pointedAtMs: number | null;
  replay: { readonly step: number; readonly isPlaying: boolean };
  dialog: ActionDialog | null;
  /** The room for the picture. */
  pictureRem: number;
  isDemo: boolean;
}

/** A token, and the node that the page follows with it. */
export interface Connection {
  readonly token: string;
  /** Whether the token came from a link. */
  readonly isSession: boolean;
  origin: string;
  last: health.OverviewJson | null;
  readonly ending: AbortController;
  onOverview(overview: health.OverviewJson): void;
}

/** One address of the page. */
export interface PageView {
  /** What it reads again and again while it is shown. */
  reads(overview: health.OverviewJson): readonly PageRequest[];
  render(overview: health.OverviewJson): Markup;
}

/** The values of a dialog's fields, by name. */
export type FieldValues = Readonly<Record<string, string>>;

/** Something that the operator can do. */
export interface PageAction {
  readonly title: string;
  /** The label of the button that does it. */
  readonly verb: string;
  readonly right: health.OverviewJson["right"];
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
  plan(values: FieldValues): ActionPlan | Promise<ActionPlan>;
}

/** What would happen. */
export interface ActionPlan {
  readonly effects: readonly string[];
  /** Executes the plan. Null if there is nothing to do. */
  readonly run: (() => Promise<ActionOutcome>) | null;
}

/** What has happened, and the command that comes next. */
export type ActionOutcome = string | { readonly text: string; readonly command: string };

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
  readonly address?: string;
  /** Its site and zone, in words. */
  readonly area?: string;
  readonly role: string;
  readonly state: string;
  readonly note: string;
  readonly tone: "primary" | "ok" | "warning" | "down";
  /** Whom it streams from, and the words on that line. */
  readonly stream: { readonly from: number; readonly label: string; readonly isLate: boolean } | null;
  readonly router: {
    readonly label: string;
    readonly isWaiting: boolean;
    readonly flows: readonly { readonly to: number; readonly kind: "writes" | "reads" | "idle" }[];
  } | null;
}
