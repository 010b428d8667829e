/**
 * The input and the result of comparing a source server with the node that will replace it. See `differences.ts`.
 *
 * @module
 */
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import type { AdoptedServerFacts, Source, StepOutput } from "./messages.ts";

/** The source server, and the node that will replace it. */
export interface Comparison {
  readonly source: Source["kind"];
  readonly server: AdoptedServerFacts;
  readonly config: NodeConfig;
  readonly machine: Pick<StepOutput<"checkMachine">, "addresses" | "hasPublicSocket">;
  /** The settings from the command line. */
  readonly overrides: SettingTexts;
}

/** A parameter, rule or other property that the adoption changes. */
export interface Difference {
  readonly name: string;
  readonly before: string;
  readonly after: string;
  /** How it affects query results or logins; null if it is harmless. A risk needs `--accept NAME`. */
  readonly risk: string | null;
}
