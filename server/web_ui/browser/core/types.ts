/**
 * The types of the browser code. This file is not served: the scripts refer to it in JSDoc, and `deno task check`
 * verifies them against it and against the routes' contracts.
 *
 * @module
 */
import type * as health from "../../../health/schemas.ts";
import type { ResponseFrom, RouteName } from "../../../api/mod.ts";

export type * from "../../../api/mod.ts";
export type { BackupsJson } from "../../../backup/schemas.ts";
export type * from "../../../cluster_config/schemas.ts";
export type * from "../../../operations/schemas.ts";
export type * from "../../../status/finding_schemas.ts";
export type * from "../../../status/router_schemas.ts";
export type * from "../../../status/schemas.ts";
export type * from "../../../health/schemas.ts";

/** What to show: an element, a text, nothing, or several of these. */
export type Markup = Tag | string | number | null | false | readonly Markup[];

/** An element. Among its props, `key` identifies it among its siblings, `on…` are handlers, and `style` holds CSS. */
export interface Tag {
  readonly name: string;
  readonly props: Readonly<Record<string, unknown>>;
  readonly children: readonly Markup[];
}

/** An API request, as built by `requestTo`. A polled response is stored under its `route`. */
export interface PageRequest {
  readonly route: RouteName;
  readonly method: string;
  /** With its query. */
  readonly path: string;
  readonly body: unknown;
}

/** The last successful response to a view's request, and the error of the latest attempt if it failed. */
export interface ViewResponse<T> {
  readonly value: T | null;
  readonly error: string | null;
}

/** Everything that changes while the web UI is open. */
export interface PageState {
  /** Null while nobody is signed in. */
  connection: Connection | null;
  /** The message on the sign-in form. */
  signInMessage: string | null;
  /** The latest status of the cluster; null until the first one arrives. */
  overview: health.OverviewJson | null;
  /** When the overview arrived, by `performance.now()`. */
  arrivedAtMs: number;
  /** Why no node is reachable; null while one is. */
  connectionError: string | null;
  /** The segments of the URL after `#/`. */
  route: readonly string[];
  /** The responses to the current view's requests. */
  responses: { readonly [N in RouteName]?: ViewResponse<ResponseFrom<N>> };
  samples: readonly health.ChartSampleJson[];
  /** The time in the charts that the pointer is on. */
  pointedAtMs: number | null;
  replay: { readonly step: number; readonly isPlaying: boolean };
  dialog: ActionDialog | null;
  /** The width available to the cluster diagram. */
  diagramRem: number;
  /** Whether to show the fault injection buttons of `pgraft demo`. */
  isDemo: boolean;
}

/** A token, and the node that it is currently used with. */
export interface Connection {
  readonly token: string;
  /** Whether the token came from a link. */
  readonly isSession: boolean;
  /** The base URL of the node in use. Only `connection.js` updates this and `last`. */
  origin: string;
  /** The most recent overview. */
  last: health.OverviewJson | null;
  /** Aborted to close the connection. */
  readonly controller: AbortController;
  onOverview(overview: health.OverviewJson): void;
}

/** One screen of the web UI. */
export interface PageView {
  /** Returns the requests to poll while the view is shown. */
  reads(overview: health.OverviewJson): readonly PageRequest[];
  render(overview: health.OverviewJson): Markup;
}

/** The values of a dialog's fields, by name. */
export type FieldValues = Readonly<Record<string, string>>;

/** An input of an action's dialog: a drop-down list if it has options, and otherwise a text or time field. */
export interface ActionField {
  readonly name: string;
  readonly label: string;
  /** The initial value. */
  readonly value?: string;
  readonly type?: "datetime-local";
  readonly options?: readonly (readonly [value: string, label: string])[];
  readonly isRequired?: boolean;
}

/** An operation that the user can preview and run. */
export interface PageAction {
  readonly title: string;
  /** The label of the confirmation button. */
  readonly verb: string;
  /** The permission that it requires. */
  readonly permission: health.OverviewJson["permission"];
  readonly fields?: readonly ActionField[];
  /** Returns the equivalent shell command. */
  command(values: FieldValues): string;
  /** The dry run. Rejects with the reason if the action would be refused. */
  plan(values: FieldValues): ActionPlan | Promise<ActionPlan>;
}

/** The result of a dry run. */
export interface ActionPlan {
  readonly effects: readonly string[];
  /** Executes the plan. Null if there is nothing to do. */
  readonly run: (() => Promise<ActionOutcome>) | null;
}

/** A success message, possibly with a command for the user to run next. */
export type ActionOutcome = string | { readonly text: string; readonly command: string };

/**
 * An open dialog. Its stage advances through editing, planning, planned, running and done. A failed dry run is
 * "refused", a failed run is "failed", and a plan becomes "outdated" when the primary changes.
 */
export interface ActionDialog {
  readonly action: PageAction;
  readonly values: FieldValues;
  readonly stage:
    | { readonly kind: "editing" | "outdated" | "planning" | "running" }
    | {
      readonly kind: "planned";
      readonly plan: ActionPlan;
      /** The epoch, which counts changes of primary, when planning began; undefined without a primary. */
      readonly epoch: number | undefined;
    }
    | { readonly kind: "done"; readonly outcome: ActionOutcome }
    | { readonly kind: "refused" | "failed"; readonly why: string };
}

/** Client traffic from a router to a node. */
export interface SceneFlow {
  readonly to: number;
  readonly kind: "writes" | "reads" | "idle";
}

/** A node in the cluster diagram. */
export interface SceneNode {
  readonly id: number;
  readonly name: string;
  readonly address?: string;
  /** The label of its site and zone. */
  readonly area?: string;
  readonly role: string;
  readonly state: string;
  readonly note: string;
  readonly tone: "primary" | "ok" | "warning" | "down";
  /** Its upstream, and the label of that line. */
  readonly stream: { readonly from: number; readonly label: string; readonly isLate: boolean } | null;
  readonly router: {
    readonly label: string;
    readonly isWaiting: boolean;
    /** The state of its self-tests, if it has reported one. */
    readonly test?: { readonly label: string; readonly isBad: boolean } | undefined;
    readonly flows: readonly SceneFlow[];
  } | null;
}
