import type { ClusterState } from "./types.ts";

/** The next state, or the reason why a command is refused. */
export type Transition = ClusterState | string;
