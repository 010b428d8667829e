/**
 * `ctl config hba`: the named pg_hba rules. They are part of the cluster-wide configuration, and their order matters.
 *
 * @module
 */
import { didYouMean, findNearestWord } from "../../../base/mod.ts";
import { hidesRule, parseHba } from "../../../pg/protocol/mod.ts";
import type { ConfigJson } from "../../../server/cluster_config/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { requiredArgument, valueOption } from "../../framework/options.ts";
import { quoteInput } from "../../framework/text.ts";
import { textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS } from "../options.ts";
import { fetchConfig, submitConfigChange } from "./changes.ts";
import { HIDDEN_VALUE } from "./format.ts";

const NAME_ARGUMENT = requiredArgument(textType("NAME"), "The rule's name");

/** Returns the index of a rule, or throws with the most similar name. */
function positionOf(rules: ConfigJson["hba"], name: string): number {
  const index = rules.findIndex((rule) => rule.name === name);
  if (index >= 0) return index;
  const names = rules.map((rule) => rule.name);
  const hint = didYouMean(findNearestWord(name, names));
  throw commandFailure(
    `Rule ${quoteInput(name)} does not exist${hint}; list the rules with pgraft ctl config hba list`,
  );
}

/** Finds an earlier rule that matches all clients of `text`. PostgreSQL uses only the first match. */
function findShadowingRule(earlier: ConfigJson["hba"], text: string): ConfigJson["hba"][number] | undefined {
  const [added] = parseHba(text);
  if (!added) return undefined;
  // A rule whose text is hidden from this caller is skipped, which at worst omits a warning.
  return earlier.find(({ rule }) => parseHba(rule ?? "").some((parsed) => hidesRule(parsed, added)));
}

export const HBA_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl config hba",
    summary: "Manage client authentication (pg_hba) rules on all nodes",
    examples: { "pgraft ctl config hba list": "List the rules" },
  },
  ctlCommand({
    path: "ctl config hba list",
    summary: "List the rules in order; the first match applies",
    examples: { "pgraft ctl config hba list": "List the rules" },
    run: async (_call, session) => {
      const { hba: rules } = await fetchConfig(session, null);
      const rows = rules.map(({ name, rule }) => [name, rule ?? HIDDEN_VALUE]);
      await session.printTable({ rules }, ["NAME", "RULE"], rows);
    },
  }),
  ctlCommand({
    path: "ctl config hba add",
    summary: "Validate a rule and add it on all nodes",
    examples: { "pgraft ctl config hba add office 'host shop app 10.0.0.0/8 scram-sha-256'": "Add a rule at the end" },
    options: { before: valueOption(textType("NAME"), "Insert the new rule before this rule") },
    args: { name: NAME_ARGUMENT, rule: requiredArgument(textType("RULE"), "A line of pg_hba.conf, in quotes") },
    run: async ({ options, args }, session) => {
      const { before } = options;
      const { name, rule } = args;
      const config = await fetchConfig(session, null);
      const rules = config.hba;
      if (rules.some((other) => other.name === name)) {
        throw commandFailure(`Rule ${quoteInput(name)} already exists; change it with pgraft ctl config edit`);
      }

      const earlier = before === null ? rules : rules.slice(0, positionOf(rules, before));
      // hba_order moves the named rules to the top, and the others follow in their existing order.
      const body = { hba: { [name]: rule }, hba_order: [...earlier.map((other) => other.name), name] };
      const outcome = await submitConfigChange(session, "POST /v1/config", body, { expect: config.version });

      const shadowing = findShadowingRule(earlier, rule);
      if (shadowing) {
        await session.note(
          `The rule ${name} never applies, because ${shadowing.name} comes first and matches the same connections. ` +
            `Narrow ${shadowing.name}, or remove ${name} and add it again with --before ${shadowing.name}`,
        );
      }
      return outcome;
    },
  }),
  ctlCommand({
    path: "ctl config hba remove",
    summary: "Remove a rule on all nodes; existing sessions are not affected",
    examples: { "pgraft ctl config hba remove office": "Remove the rule named office" },
    options: CONFIRM_OPTIONS,
    args: { name: NAME_ARGUMENT },
    run: async ({ options, args }, session) => {
      const { name } = args;
      const config = await fetchConfig(session, null);
      const rules = config.hba;
      const removed = rules[positionOf(rules, name)];
      const line = `This rule will no longer apply to new sessions: ${removed?.rule ?? HIDDEN_VALUE}`;
      if (!await session.mayProceed(options, [line])) return;
      return await submitConfigChange(
        session,
        "POST /v1/config",
        { hba: { [name]: null } },
        { expect: config.version },
      );
    },
  }),
];
