import { type LoadConfigResult, loadConfiguration } from "../../../../server/platform/config/load.ts";
import type { NodeConfig } from "../../../../server/platform/config/node_config.ts";
import { formatConfigProblem } from "../../../../server/platform/config/sources.ts";

/** The configuration sources of a test. */
export interface TestSources {
  readonly args?: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** Files by path. */
  readonly files?: Readonly<Record<string, string>>;
}

/** The default file of tests. */
export const TEST_FILE = "/etc/pgraft.conf";

/** Loads a configuration from memory. */
export function loadFrom(sources: TestSources): Promise<LoadConfigResult> {
  const { args = [], env = {}, files = {} } = sources;
  return loadConfiguration({
    args,
    env,
    readFile: (path) => Promise.resolve(Object.hasOwn(files, path) ? files[path] ?? null : null),
    defaultFile: TEST_FILE,
  });
}

/** Loads a configuration, and throws if it is invalid. */
export async function configFrom(sources: TestSources): Promise<NodeConfig> {
  const result = await loadFrom(sources);
  if (!result.ok) {
    throw new Error(result.errors.map(formatConfigProblem).join("\n"));
  }
  return result.config;
}

/** Loads a configuration and returns its errors and warnings as lines. */
export async function problemsFrom(sources: TestSources): Promise<{ errors: string[]; warnings: string[] }> {
  const result = await loadFrom(sources);
  return {
    errors: result.ok ? [] : result.errors.map(formatConfigProblem),
    warnings: result.warnings.map(formatConfigProblem),
  };
}

/** The minimum arguments that a node needs. */
export const MINIMAL_ARGS: readonly string[] = [
  "--node-id=1",
  "--cluster-members=1@127.0.0.1:7400",
  "--raft-listen=127.0.0.1:7400",
];
