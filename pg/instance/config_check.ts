import { messageOf, removeIfThere, systemClock } from "../../base/mod.ts";
import type { Binaries } from "./binaries.ts";
import { checkParameters } from "./configure.ts";
import { checkHbaRules } from "./hba_check.ts";
import { ownedReason } from "./settings.ts";
import { readTls } from "./tls.ts";
import {
  runTrialStart,
  templateDataDir,
  type TrialStartContext,
} from "./trial_start.ts";
import type { InstanceOptions } from "./types.ts";

/** A PostgreSQL setting in the node's file that PostgreSQL or pgraft rejects. */
export interface PostgresConfigProblem {
  /** The setting in `[postgresql]`, or the section below it. */
  readonly of: "parameters" | "hba" | "tls_cert";
  /** The parameter or rule; null where none is named. */
  readonly name: string | null;
  readonly why: string;
}

/** The PostgreSQL settings in the node's file. */
export type PostgresConfigInput = Pick<
  InstanceOptions,
  "parameters" | "hbaRules" | "dataDir" | "tls"
>;

/**
 * Validates parameters, pg_hba rules and certificates with PostgreSQL. Needs no running server and leaves no files.
 *
 * @param binaries Its programs.
 * @param given The settings to check.
 * @returns Everything that is wrong.
 */
export async function checkPostgresConfig(
  binaries: Binaries,
  { parameters, hbaRules, dataDir, tls }: PostgresConfigInput,
): Promise<PostgresConfigProblem[]> {
  const runDir = await Deno.makeTempDir({ prefix: "pgraft-check-" });
  // If the data directory is unreadable, initdb creates a template.
  const model = await templateDataDir(dataDir, binaries).catch(() => null);
  const site = { binaries, clock: systemClock(), runDir, model };
  try {
    const rules = await checkHbaRules(site, hbaRules, dataDir);
    return [
      ...await parameterFaults(site, parameters),
      ...rules.map(({ name, why }) => ({ of: "hba" as const, name, why })),
      ...tls ? await tlsFaults(site, tls) : [],
    ];
  } finally {
    await removeIfThere(runDir);
  }
}

async function parameterFaults(
  { binaries, ...site }: TrialStartContext,
  parameters: PostgresConfigInput["parameters"],
): Promise<PostgresConfigProblem[]> {
  const of = "parameters";
  const names = [...parameters.keys()];
  const faults = names.flatMap((name): PostgresConfigProblem[] => {
    const reason = ownedReason(name);
    if (reason === null) return [];
    return [{ of, name, why: `pgraft owns it: ${reason}; remove it` }];
  });
  if (names.length === 0) return faults;
  const why = await checkParameters(
    { ...site, options: { binaries } },
    parameters,
  );
  if (why === null) return faults;
  const name = names.find((one) => why.includes(`"${one}"`)) ?? null;
  return [...faults, { of, name, why }];
}

async function tlsFaults(
  site: TrialStartContext,
  tls: NonNullable<PostgresConfigInput["tls"]>,
): Promise<PostgresConfigProblem[]> {
  const fault = (why: string): PostgresConfigProblem[] => [
    { of: "tls_cert", name: null, why },
  ];
  try {
    const said = await runTrialStart(site, {
      hba: "local all all reject\n",
      more: await readTls(tls),
      settings: {
        ssl: "on",
        ssl_cert_file: "cert",
        ssl_key_file: "key",
        ssl_ca_file: "ca",
      },
    });
    if (said === null) return [];
    const why = / FATAL: +(.*)/.exec(said)?.[1] ?? said;
    return fault(
      why.replace(/"(cert|key|ca)"/, (_, kind: keyof typeof tls) => tls[kind]),
    );
  } catch (error) {
    return fault(messageOf(error));
  }
}
