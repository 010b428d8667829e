import { join } from "node:path";
import { type Clock, readTextFileIfExists } from "../../base/mod.ts";
import type { NamedHbaRule } from "../cluster/mod.ts";
import { InstanceError, writeDurably } from "./errors.ts";
import { lastLines } from "./processes.ts";
import {
  runTrialStart,
  templateDataDir,
  type TrialStartContext,
} from "./trial_start.ts";
import type {
  HbaRuleSet,
  InstanceOptions,
  RulesFault,
  UserRules,
} from "./types.ts";

/** Stores the last rule set that PostgreSQL accepted. */
const ACCEPTED_FILE = "hba_rules.json";
const FAULT =
  / LOG: +(.*)\n(?:.* (?:DETAIL|HINT): .*\n)*.* CONTEXT: +line (\d+) of /g;

/** The part of the instance context that this file needs. */
interface Site {
  readonly rules: UserRules;
  readonly options: Pick<InstanceOptions, "binaries">;
  readonly runDir: string;
  readonly dataDir: string;
  readonly clock: Clock;
}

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

/** A rule that PostgreSQL refuses. */
interface HbaFault {
  /** The rule's name; null where PostgreSQL names no line. */
  readonly name: string | null;
  /** In PostgreSQL's words. */
  readonly why: string;
}

/**
 * Asks PostgreSQL's own parser whether it takes rules for pg_hba.
 *
 * @param site The programs, and where they may write.
 * @param rules The users' rules.
 * @param dataDir Where files that rules name with `@` are looked for.
 * @returns What is wrong with them; nothing where PostgreSQL takes them all.
 * @throws {InstanceError} When it could not be asked.
 */
export async function checkHbaRules(
  site: TrialStartContext,
  rules: readonly NamedHbaRule[],
  dataDir: string,
): Promise<HbaFault[]> {
  if (rules.length === 0) return [];
  const long = rules.filter((rule) => !isOneLine(rule));
  if (long.length > 0) {
    const why = "it has more than one line; write one rule for each";
    return long.map(({ name }) => ({ name, why }));
  }
  const hba = rules.map(({ rule }) => `${withPaths(rule, dataDir)}\n`).join("");
  const said = await runTrialStart(site, { hba });
  return said === null ? [] : faultsIn(said, rules);
}

/** Whether the rule has no line break. */
function isOneLine({ rule }: NamedHbaRule): boolean {
  return !/[\r\n]/.test(rule);
}

/** Resolves `@file` references against the real data directory. */
function withPaths(rule: string, dataDir: string): string {
  return rule.replaceAll(/(?<=[\s,])@(?=[^\s/"])/g, () => `@${dataDir}/`);
}

function faultsIn(said: string, rules: readonly NamedHbaRule[]): HbaFault[] {
  const faults = [...said.matchAll(FAULT)].flatMap(([, why = "", line]) => {
    // A hostssl rule without TLS is harmless: it never matches.
    if (why.includes("cannot match because")) return [];
    const { name = null } = rules[Number(line) - 1] ?? {};
    return [{ name, why: withoutPasswords(why) }];
  });
  return faults.length > 0 ? faults : [{ name: null, why: lastLines(said) }];
}

/** PostgreSQL quotes what it refuses of a rule, and a rule can hold the password of a directory service. */
export function withoutPasswords(why: string): string {
  return /passw|secret|name=value/i.test(why)
    ? why.replace(/".*"|(?<=format: ).*/s, "…")
    : why;
}

/** Says what is wrong with rules, in a sentence. */
function describeFaults(faults: readonly HbaFault[]): string {
  return faults.map(({ name, why }) =>
    name === null ? why : `the rule "${name}" is wrong: ${why}`
  ).join("; ");
}
