/**
 * Validates the `[postgresql]` section of a node's configuration file, and attributes each problem to a setting. It
 * needs neither a running server nor a data directory.
 *
 * @module
 */
import { destroyPath, messageOf, nullIfSystemError } from "../../../base/mod.ts";
import type { Binaries } from "../host/binaries.ts";
import type { InstanceOptions } from "../host/options.ts";
import { checkHbaRules, findTlsFault } from "./auth_checks.ts";
import { findParameterFault } from "./parameter_checks.ts";
import { ownedReason } from "./settings.ts";
import { templateDataDir } from "./trial_start.ts";

/** A PostgreSQL setting in the node's file that PostgreSQL or pgraft rejects. */
interface PostgresConfigProblem {
  /** The setting in `[postgresql]`, or the section below it. */
  readonly of: "parameters" | "hba" | "tls_cert";
  /** The parameter or rule; null if none is named. */
  readonly name: string | null;
  readonly why: string;
}

/** Validates the PostgreSQL settings in the node's file. Leaves no files. */
export async function checkPostgresConfig(
  binaries: Binaries,
  { parameters, hbaRules, dataDir, tls }: Pick<InstanceOptions, "parameters" | "hbaRules" | "dataDir" | "tls">,
): Promise<PostgresConfigProblem[]> {
  const runDir = await Deno.makeTempDir({ prefix: "pgraft-check-" });
  // If the data directory is unreadable, initdb creates a template.
  const templateDir = await templateDataDir(dataDir, binaries).catch(nullIfSystemError);
  const setup = { binaries, runDir, templateDir };
  try {
    const ruleFaults = await checkHbaRules(setup, hbaRules, dataDir);
    const problems = await checkParameters(binaries, runDir, parameters);
    for (const fault of ruleFaults) problems.push({ of: "hba", ...fault });
    // Any failure to read or try the certificates is reported as their problem.
    const tlsFault = tls ? await findTlsFault(setup, tls).catch(messageOf) : null;
    if (tlsFault !== null) problems.push({ of: "tls_cert", name: null, why: tlsFault });
    return problems;
  } finally {
    await destroyPath(runDir, { kind: "scratch" });
  }
}

/** Reports each parameter that users may not set, followed by PostgreSQL's own error, if any. */
async function checkParameters(
  binaries: Binaries,
  runDir: string,
  parameters: ReadonlyMap<string, string>,
): Promise<PostgresConfigProblem[]> {
  const problems: PostgresConfigProblem[] = [];
  const names = [...parameters.keys()];
  for (const name of names) {
    const reason = ownedReason(name);
    if (reason) {
      problems.push({ of: "parameters", name, why: `the parameter is managed by pgraft (${reason}); remove it` });
    }
  }

  const why = names.length > 0 ? await findParameterFault(binaries, runDir, parameters) : null;
  if (why !== null) {
    // PostgreSQL's message quotes the name of the offending parameter.
    const name = names.find((candidate) => why.includes(`"${candidate}"`)) ?? null;
    problems.push({ of: "parameters", name, why });
  }
  return problems;
}
