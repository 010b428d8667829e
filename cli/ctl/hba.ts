import type { ConfigJson } from "../../server/schemas/mod.ts";
import { type CliCommand, type CommandGroup, defineGroup } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { quoteInput, requiredArgument, valueOption } from "../options.ts";
import { textType } from "../text_types.ts";
import {
  fetchConfig,
  HIDDEN_VALUE,
  submitConfigChange,
} from "./config_changes.ts";
import { CONFIRM_OPTIONS, mayProceed } from "./confirmation.ts";
import { ctlCommand, printResult } from "./session.ts";
import { tableLines } from "./table.ts";

const NAME_ARGUMENT = requiredArgument(textType("NAME"), "The rule's name");

type Rules = NonNullable<ConfigJson["hba"]>;

function rulesOf({ hba }: ConfigJson): Rules {
  if (hba) return hba;
  throw new CommandFailure(
    "Each node still has its own rules in its file; upgrade pgraft on all nodes",
    EXIT.failure,
  );
}

function positionOf(rules: Rules, name: string): number {
  const at = rules.findIndex((one) => one.name === name);
  if (at >= 0) return at;
  throw new CommandFailure(
    `There is no rule ${quoteInput(name)}; pgraft ctl hba list shows them`,
    EXIT.failure,
  );
}

const LIST: CliCommand = ctlCommand({
  path: "ctl hba list",
  summary: "List the rules in order; the first that matches decides",
  examples: [{ line: "pgraft ctl hba list", does: "List them" }],
  options: {},
  args: {},
  run: async (_call, session) => {
    const rules = rulesOf(await fetchConfig(session, null));
    const rows = rules.map(({ name, rule }) => [name, rule ?? HIDDEN_VALUE]);
    await printResult(
      session,
      { rules },
      tableLines(["NAME", "RULE"], rows, session.paint).join("\n"),
    );
    return EXIT.ok;
  },
});

const ADD: CliCommand = ctlCommand({
  path: "ctl hba add",
  summary: "Add a rule on all nodes, after PostgreSQL has checked it",
  examples: [{
    line: "pgraft ctl hba add office 'host shop app 10.0.0.0/8 scram-sha-256'",
    does: "Add a rule at the end",
  }],
  options: {
    before: valueOption(textType("NAME"), { help: "Put it before this rule" }),
  },
  args: {
    name: NAME_ARGUMENT,
    rule: requiredArgument(
      textType("RULE"),
      "A line of pg_hba.conf, in quotes",
    ),
  },
  run: async ({ options: { before }, args: { name, rule } }, session) => {
    const config = await fetchConfig(session, null);
    const rules = rulesOf(config);
    if (rules.some((one) => one.name === name)) {
      throw new CommandFailure(
        `The rule ${
          quoteInput(name)
        } exists; pgraft ctl config edit changes it`,
        EXIT.failure,
      );
    }
    const earlier = before === null
      ? rules
      : rules.slice(0, positionOf(rules, before));
    const body = {
      hba: { [name]: rule },
      hba_order: [...earlier.map((one) => one.name), name],
    };
    return await submitConfigChange(session, "/v1/config", body, {
      comment: null,
      expect: config.version,
    });
  },
});

const REMOVE: CliCommand = ctlCommand({
  path: "ctl hba remove",
  summary: "Remove a rule on all nodes; open sessions stay",
  examples: [{
    line: "pgraft ctl hba remove office",
    does: "Show the rule, ask, and remove it",
  }],
  options: {
    ...CONFIRM_OPTIONS,
  },
  args: { name: NAME_ARGUMENT },
  run: async ({ options, args: { name } }, session) => {
    const config = await fetchConfig(session, null);
    const rules = rulesOf(config);
    const found = rules[positionOf(rules, name)];
    const line = `This rule would no longer apply to new sessions: ${
      found?.rule ?? HIDDEN_VALUE
    }`;
    if (!await mayProceed(session, options, [line])) return EXIT.ok;
    return await submitConfigChange(session, "/v1/config", {
      hba: { [name]: null },
    }, { comment: null, expect: config.version });
  },
});

/** `pgraft ctl hba …`. */
export const HBA_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl hba",
    summary: "Who may log in: the pg_hba rules of all members",
    examples: [{ line: "pgraft ctl hba list", does: "List the rules" }],
    options: {},
  }),
  LIST,
  ADD,
  REMOVE,
];
