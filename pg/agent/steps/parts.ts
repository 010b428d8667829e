/**
 * The components on which the steps act.
 *
 * @module
 */
import type { ClusterParameters } from "../config/parameters.ts";
import type { ServerFiles } from "../config/server_files.ts";
import type { Context } from "../core/context.ts";
import type { Reports } from "../core/reports.ts";
import type { Observer } from "../observe/observer.ts";
import type { GuardKeeper } from "./guard.ts";
import type { StartHistory } from "./start_history.ts";

/** The components that keep state about the local server. Each changes its state only through its own methods. */
export interface ServerParts {
  readonly ctx: Context;
  readonly files: ServerFiles;
  readonly parameters: ClusterParameters;
  readonly observer: Observer;
  readonly reports: Reports;
  readonly starts: StartHistory;
  readonly guard: GuardKeeper;
}
