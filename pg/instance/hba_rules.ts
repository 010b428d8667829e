import { join } from "node:path";
import { type Clock, readTextFileIfExists } from "../../base/mod.ts";
import type { NamedHbaRule } from "../cluster/mod.ts";
import { InstanceError } from "./errors.ts";
import { writeDurably } from "./files.ts";
import { checkHbaRules, describeFaults, isOneLine } from "./hba_check.ts";
import type { HbaRuleSet, RulesFault, UserRules } from "./hba_types.ts";
import { templateDataDir } from "./trial_start.ts";
import type { InstanceOptions } from "./types.ts";

/** The part of the instance context that this file needs. */
interface Site {
  readonly rules: UserRules;
  readonly options: Pick<InstanceOptions, "binaries">;
  readonly runDir: string;
  readonly dataDir: string;
  readonly clock: Clock;
}

/** Stores the last rule set that PostgreSQL accepted. */
const ACCEPTED_FILE = "hba_rules.json";

interface Accepted extends HbaRuleSet {
  /** The major version that accepted the rules. */
  readonly major: number;
}

/** Reads which rules were in force, so that they stay so over restarts. */
export async function readRules(
  { binaries, hbaRules }: InstanceOptions,
  runDir: string,
): Promise<UserRules> {
  const text = await readTextFileIfExists(join(runDir, ACCEPTED_FILE));
  const kept: Accepted | null = text === null ? null : JSON.parse(text);
  const accepted = kept?.major === binaries.major ? kept : null;
  return { wanted: { version: 0, rules: hbaRules }, accepted, fault: null };
}

/**
 * Validates the configured rules with PostgreSQL. The first match decides, so a set never applies in part. An
 * accepted set is saved and used at the next render; a rejected set changes nothing.
 *
 * @param site The instance.
 * @param like A data directory to use as the template of the trial start.
 * @returns What is wrong with them; null for nothing.
 */
export async function validateAndSaveHbaRules(
  site: Site,
  like: string = site.dataDir,
): Promise<RulesFault | null> {
  const { rules, runDir, options: { binaries } } = site;
  const { wanted, accepted } = rules;
  const isSame =
    JSON.stringify(accepted?.rules) === JSON.stringify(wanted.rules);
  const why = isSame ? null : await checkRules(site, wanted.rules, like);
  rules.fault = why === null ? null : {
    why: `PostgreSQL refuses the pg_hba rules: ${why}`,
    isShut: accepted === null,
  };
  if (rules.fault !== null) return rules.fault;
  if (isSame && accepted?.version === wanted.version) return null;
  const kept: Accepted = { ...wanted, major: binaries.major };
  await writeDurably(join(runDir, ACCEPTED_FILE), `${JSON.stringify(kept)}\n`);
  rules.accepted = wanted;
  return null;
}

/** Returns why PostgreSQL would refuse the rules, or null. */
export async function checkRules(
  { runDir, options: { binaries }, clock, dataDir }: Site,
  rules: readonly NamedHbaRule[],
  like: string = dataDir,
): Promise<string | null> {
  const model = await templateDataDir(like, binaries);
  const site = { binaries, clock, runDir, model };
  const faults = await checkHbaRules(site, rules, dataDir);
  return faults.length === 0 ? null : describeFaults(faults);
}

/** Refuses to make a database that nobody could log in to. */
export async function refuseBadRules(
  site: Site,
  like: string,
): Promise<void> {
  const fault = await validateAndSaveHbaRules(site, like);
  if (fault?.isShut !== true) return;
  throw new InstanceError(
    "bad_setting",
    `${fault.why}. Nobody could log in to the database, so it is not made: correct the rule, and start pgraft again`,
  );
}

/**
 * The user's rules for an open server. A new primary must not wait for validation, so without an accepted set,
 * unchecked rules are written as they are.
 */
export function rulesToOpen(
  { accepted, fault, wanted }: UserRules,
): readonly NamedHbaRule[] {
  if (accepted !== null) return accepted.rules;
  return fault === null && wanted.rules.every(isOneLine) ? wanted.rules : [];
}
