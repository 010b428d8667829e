/**
 * Edits the cluster's ordered list of named pg_hba rules. Only names and basic form are validated here; PostgreSQL
 * checks the result before it is committed.
 *
 * @module
 */
import { didYouMean, findNearestWord } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../../pg/cluster/mod.ts";
import { whyInvalidHbaRule } from "../../platform/config/sections/hba.ts";
import { Problem } from "../../platform/http/problem.ts";

const MAX_RULES = 500;
const MAX_RULE_CHARS = 4000;
const RULE_NAME = /^[a-z_][\w.-]{0,62}$/i;

/** A change of the cluster's pg_hba rules. */
export type HbaChange =
  /** Restores the rules of an earlier version, whose form has been validated before. */
  | { readonly kind: "replace"; readonly rules: readonly NamedHbaRule[] }
  | {
    readonly kind: "edit";
    /** Rules by name; null removes one. A changed rule keeps its place, and a new one goes last. */
    readonly rules: Readonly<Record<string, string | null>>;
    /** The names of rules that move to the top, in this order. */
    readonly order: readonly string[];
  };

/**
 * Applies a change to a list of rules.
 *
 * @throws {Problem} When the change names a rule that does not exist, or a rule is malformed.
 */
export function changeHbaRules(current: readonly NamedHbaRule[], change: HbaChange): readonly NamedHbaRule[] {
  if (change.kind === "replace") return change.rules;

  const rules = new Map(current.map(({ name, rule }) => [name, rule]));
  for (const [name, rule] of Object.entries(change.rules)) {
    if (rule === null) {
      requireRule(rules, name);
      rules.delete(name);
      continue;
    }

    const isNew = !rules.has(name);
    if (isNew && !RULE_NAME.test(name)) {
      throw refusal(
        name,
        "has an invalid name: use a letter followed by letters, digits, underscores, periods or hyphens",
      );
    }
    const why = whyMalformed(rule);
    if (why !== null) throw refusal(name, why);
    rules.set(name, rule);
  }
  if (rules.size > MAX_RULES) throw new Problem("bad_request", `Too many pg_hba rules (maximum: ${MAX_RULES})`);

  // A set keeps the first occurrence of each name, which moves the names in `order` to the top.
  return [...new Set([...change.order, ...rules.keys()])].map((name) => requireRule(rules, name));
}

function requireRule(rules: ReadonlyMap<string, string>, name: string): NamedHbaRule {
  const rule = rules.get(name);
  if (rule !== undefined) return { name, rule };

  const hint = didYouMean(findNearestWord(name, rules.keys()));
  throw refusal(name, `does not exist (see pgraft ctl config show)${hint}`);
}

function whyMalformed(rule: string): string | null {
  return rule.length > MAX_RULE_CHARS ? `is longer than ${MAX_RULE_CHARS} characters` : whyInvalidHbaRule(rule);
}

function refusal(name: string, why: string): Problem {
  return new Problem("bad_request", `The pg_hba rule ${JSON.stringify(name)} ${why}`);
}
