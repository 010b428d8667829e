import type { Tasks, Waker } from "../../base/mod.ts";
import type { AgentOptions } from "./ports.ts";

/** What every part of the agent's state can use. These fields never change. */
export interface AgentContext {
  readonly options: AgentOptions;
  readonly stopping: AbortController;
  readonly waker: Waker;
  /** Background work that a stop waits for. */
  readonly tasks: Tasks;
}
