import type { NamedHbaRule } from "../cluster/mod.ts";
import { lastLines } from "./faults.ts";
import { runTrialStart, type TrialStartContext } from "./trial_start.ts";

/** A rule that PostgreSQL refuses. */
export interface HbaFault {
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
export function isOneLine({ rule }: NamedHbaRule): boolean {
  return !/[\r\n]/.test(rule);
}

/** Resolves `@file` references against the real data directory. */
function withPaths(rule: string, dataDir: string): string {
  return rule.replaceAll(/(?<=[\s,])@(?=[^\s/"])/g, () => `@${dataDir}/`);
}

const FAULT =
  / LOG: +(.*)\n(?:.* (?:DETAIL|HINT): .*\n)*.* CONTEXT: +line (\d+) of /g;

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
export function describeFaults(faults: readonly HbaFault[]): string {
  return faults.map(({ name, why }) =>
    name === null ? why : `the rule "${name}" is wrong: ${why}`
  ).join("; ");
}
