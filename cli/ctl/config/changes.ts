import { didYouMean, findNearestWord, splitCommaList } from "../../../base/mod.ts";
import { hidesRule, parseHba } from "../../../pg/protocol/mod.ts";
import type { BodyFor, ResponseFrom } from "../../../server/api/mod.ts";
import { ASYNCHRONOUS_DETAIL } from "../../../server/ha/messages/asynchronous_mode.ts";
import type { ConfigChangeJson, ConfigJson, MemberJson } from "../../../server/ha/schemas.ts";
import { BOOLEAN_TYPE } from "../../../server/platform/config/sections/value_types.ts";
import { HBA_ORDER, HBA_PREFIX, hbaAsSettings } from "../../../server/platform/config/setting_names.ts";
import { CLUSTER_SETTINGS } from "../../../server/platform/config/settings.ts";
import { isClusterSetting } from "../../../server/platform/config/shared_settings.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { type CommandFailure, commandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { optionalArgument, requiredArgument, restArguments, valueOption } from "../../framework/options.ts";
import { escapeLine, quoteInput } from "../../framework/text.ts";
import { choiceType, textType } from "../../framework/value_types.ts";
import { ALLOW_DOWNTIME_OPTION } from "../cluster/member_tasks.ts";
import { noDataMember } from "../postgres.ts";
import {
  ALWAYS_WAIT_OPTION,
  CONFIRM_OPTIONS,
  ctlCommand,
  type CtlSession,
  NODE_ARGUMENT,
  NODE_TYPE,
  type NodeName,
  resolveNodeNames,
} from "../session.ts";

/** Printed for a value that the node reveals only to administrators. */
const HIDDEN_VALUE = "(only administrators see it)";
const NAME_ARGUMENT = requiredArgument(textType("NAME"), "The rule's name");
const MODES = ["quorum", "strict", "off", "sync", "async"] as const;
const CASCADE = "cascade_from";
const PRIORITY = "failover_priority";
const MAX_PRIORITY = 1000;

/** Reads a version of the configuration; null for the current one. */
export function fetchConfig(session: CtlSession, version: number | null): Promise<ConfigJson> {
  return session.client.call("GET /v1/config", { version });
}

/** Lists the cluster settings, then PostgreSQL's parameters. */
export function settingsAt(config: Pick<ConfigJson, "cluster" | "parameters" | "hba">): [string, string][] {
  return [config.cluster, config.parameters, hbaAsSettings(config.hba)].flatMap((some) => Object.entries(some))
    .map(([name, text]) => [name, text ?? HIDDEN_VALUE]);
}

/** Returns the user name that the configuration history records as the author. */
export function currentAuthor({ io }: CtlSession): string {
  return io.env["USER"] ?? io.env["LOGNAME"] ?? "";
}

/** Sends a change with a version check, and prints the result. */
export async function submitConfigChange(
  session: CtlSession,
  route: "POST /v1/config" | "POST /v1/config/rollback",
  body: BodyFor<typeof route>,
  by: { readonly comment?: string | null; readonly expect?: number | null; readonly dryRun?: boolean } = {},
): Outcome {
  const { version: before } = await fetchConfig(session, null);
  const answer = await session.client.call(route, {
    body: {
      ...body,
      author: currentAuthor(session),
      comment: by.comment ?? "",
      expected_version: by.expect ?? before,
      ...by.dryRun && { dry_run: true },
    },
  }, "pgraft ctl config history");
  const lines = answer.changes.map(formatConfigChange);
  if (by.dryRun && lines.length > 0) {
    const restarts = (answer.needs_restart ?? []).map((name) => `${name} takes effect after a restart.`);
    await session.mayProceed(by, [...lines, ...restarts]);
    return;
  }
  return await printConfigOutcome(session, answer);
}

/** Says where a new version is in force. Fails if a member has refused it. */
export async function printConfigOutcome(session: CtlSession, answer: ResponseFrom<"POST /v1/config">): Outcome {
  const { version, changes, missing = [] } = answer;
  const members = answer.members.filter((one) => one.version >= version);
  const refusals = members.flatMap(({ id, fault }) =>
    fault === null ? [] : `${session.nameOf(id)} refuses it: ${fault}`
  );
  const pending = new Set(members.flatMap((one) => [...one.pending_restart, ...one.pending_primary]));
  const waiting = changes.filter(({ name }) => pending.has(name)).map(({ name }) => name);
  const where = missing.length + refusals.length > 0 ? " on the other members" : "";
  await session.printSuccess(answer, [
    changes.length === 0
      ? "Nothing differs from what is in force"
      : `Version ${version} is ${waiting.length > 0 ? "stored" : `in force${where}`}`,
    ...changes.map(formatConfigChange),
    ...[...missing.map(({ member, why }) => `${member} gets it later. ${why}`), ...refusals].map((one) =>
      escapeLine(one)
    ),
    ...waiting.length > 0 ? [`A restart is needed for ${waiting.join(", ")}: run pgraft ctl restart --pending`] : [],
  ]);
  if (changes.some(({ name, to }) => name === CLUSTER_SETTINGS.synchronousMode.key && to === "off")) {
    await session.note(ASYNCHRONOUS_DETAIL);
  }
  return refusals.length > 0 && changes.length > 0 ? EXIT.failure : EXIT.ok;
}

/** Formats one line of a diff. */
export function formatConfigChange({ name, from = null, to = null }: ConfigChangeJson): string {
  if (from === null && to === null) return escapeLine(`~ ${name} ${HIDDEN_VALUE}`);
  if (to === null) return escapeLine(`- ${name} = ${from}`);
  if (from === null) return escapeLine(`+ ${name} = ${to}`);
  return escapeLine(`~ ${name} = ${to} (was ${from})`);
}

/** Sorts assignments into the fields of `POST /v1/config`. */
export function configChangeBody(given: readonly [string, string | null][]): BodyFor<"POST /v1/config"> {
  const body: {
    parameters: Record<string, string | null>;
    cluster: Record<string, string | null>;
    hba?: Record<string, string | null>;
    hba_order?: string[];
  } = { parameters: {}, cluster: {} };
  for (const [name, text] of given) {
    if (name.startsWith(HBA_PREFIX)) body.hba = { ...body.hba, [name.slice(HBA_PREFIX.length)]: text };
    else if (text !== null && name === HBA_ORDER) body.hba_order = splitCommaList(text);
    else if (isClusterSetting(name)) body.cluster[name] = text;
    else body.parameters[name] = text;
  }
  return body;
}

/** Lists what differs between two sets of settings. */
export function diffSettings(
  before: ReadonlyMap<string, string>,
  after: ReadonlyMap<string, string>,
): ConfigChangeJson[] {
  const names = [...new Set([...before.keys(), ...after.keys()])].toSorted();
  return names.filter((name) => before.get(name) !== after.get(name)).map((name) => ({
    name,
    from: before.get(name) ?? null,
    to: after.get(name) ?? null,
  }));
}

function positionOf(rules: ConfigJson["hba"], name: string): number {
  const at = rules.findIndex((one) => one.name === name);
  if (at >= 0) return at;
  const names = rules.map((one) => one.name);
  const hint = didYouMean(findNearestWord(name, names));
  throw commandFailure(`There is no rule ${quoteInput(name)}${hint}; pgraft ctl hba list shows them`);
}

async function setPaused(session: CtlSession, paused: boolean): Outcome {
  const answer = await session.client.call(`POST /v1/${paused ? "pause" : "resume"}`);
  const text = paused ? "Paused: a primary that is lost is not replaced until pgraft ctl resume" : "Resumed";
  await session.printSuccess(answer, text);
}

async function showMode(session: CtlSession): Outcome {
  const answer = await session.client.call("GET /v1/explain");
  const { mode } = answer;
  await session.print({ mode }, mode);
}

const FLAGS: ReadonlySet<string> = new Set(["nofailover", "noloadbalance", "nosync", "clonefrom"]);

function badTag(text: string): CommandFailure {
  return usageFailure(
    `${quoteInput(text)} is not a valid tag; write KEY=VALUE`,
    `${[...FLAGS].join(", ")}: true or false`,
    `${PRIORITY}: 0 to ${MAX_PRIORITY}`,
    `${CASCADE}: the number or name of a node, or none`,
  );
}

/** `nofailover` alone means true. */
function readTag(text: string): readonly [string, boolean | number | NodeName | null] {
  const [key = "", value = "true", ...more] = text.split("=");
  if (more.length > 0) throw badTag(text);
  const truth = BOOLEAN_TYPE.parse(value);
  if (FLAGS.has(key) && truth.ok) return [key, truth.value];
  const isPriority = key === PRIORITY && /^\d{1,4}$/.test(value) && Number(value) <= MAX_PRIORITY;
  if (isPriority) return [key, Number(value)];
  if (key === CASCADE) {
    if (value === "none") return [key, null];
    const node = NODE_TYPE.parse(value);
    if (node.ok) return [key, node.value];
  }
  throw badTag(text);
}

function tagsText(session: CtlSession, node: number, tags: MemberJson["tags"]): string {
  const words = Object.entries(tags).map(([key, value]) => `${key}=${value ?? "none"}`);
  return `${session.nameOf(node)}: ${words.join(" ")}`;
}

async function showTags(session: CtlSession, node: number): Outcome {
  const cluster = await session.client.cluster();
  const member = cluster.members.find((one) => one.id === node);
  const tags = member?.tags ?? {};
  if (Object.keys(tags).length === 0) throw noDataMember(node);
  await session.print({ id: node, tags }, tagsText(session, node, tags));
}

export const HBA_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl hba",
    heading: "Change settings",
    summary: "Who may log in: the pg_hba rules of all members",
    examples: { "pgraft ctl hba list": "List the rules" },
  },
  ctlCommand({
    path: "ctl hba list",
    summary: "List the rules in order; the first that matches decides",
    examples: { "pgraft ctl hba list": "List them" },
    run: async (_call, session) => {
      const { hba: rules } = await fetchConfig(session, null);
      const rows = rules.map(({ name, rule }) => [name, rule ?? HIDDEN_VALUE]);
      await session.printTable({ rules }, ["NAME", "RULE"], rows);
    },
  }),
  ctlCommand({
    path: "ctl hba add",
    summary: "Add a rule on all nodes, after PostgreSQL has checked it",
    examples: { "pgraft ctl hba add office 'host shop app 10.0.0.0/8 scram-sha-256'": "Add a rule at the end" },
    options: { before: valueOption(textType("NAME"), "Put it before this rule") },
    args: { name: NAME_ARGUMENT, rule: requiredArgument(textType("RULE"), "A line of pg_hba.conf, in quotes") },
    run: async ({ options: { before }, args: { name, rule } }, session) => {
      const config = await fetchConfig(session, null);
      const rules = config.hba;
      if (rules.some((one) => one.name === name)) {
        throw commandFailure(`The rule ${quoteInput(name)} exists; pgraft ctl config edit changes it`);
      }
      const earlier = before === null ? rules : rules.slice(0, positionOf(rules, before));
      const body = { hba: { [name]: rule }, hba_order: [...earlier.map((one) => one.name), name] };
      const outcome = await submitConfigChange(session, "POST /v1/config", body, { expect: config.version });
      const [added] = parseHba(rule);
      const first = added && earlier.find((one) => parseHba(one.rule ?? "").some((each) => hidesRule(each, added)));
      if (first) {
        await session.note(
          `The rule ${name} never applies, because ${first.name} comes first and matches all its clients. ` +
            `Narrow ${first.name}, or remove ${name} and add it again with --before ${first.name}`,
        );
      }
      return outcome;
    },
  }),
  ctlCommand({
    path: "ctl hba remove",
    summary: "Remove a rule on all nodes; open sessions stay",
    examples: { "pgraft ctl hba remove office": "Show the rule, ask, and remove it" },
    options: CONFIRM_OPTIONS,
    args: { name: NAME_ARGUMENT },
    run: async ({ options, args: { name } }, session) => {
      const config = await fetchConfig(session, null);
      const rules = config.hba;
      const found = rules[positionOf(rules, name)];
      const line = `This rule would no longer apply to new sessions: ${found?.rule ?? HIDDEN_VALUE}`;
      if (!await session.mayProceed(options, [line])) return;
      return await submitConfigChange(session, "POST /v1/config", { hba: { [name]: null } }, {
        expect: config.version,
      });
    },
  }),
];

export const FAILOVER_SETTING_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl pause",
    heading: "Failover",
    summary: "Suspend failover: replace no primary, change no rule",
    about: [
      "A primary that is lost meanwhile is not replaced, and commits keep waiting for the same standbys. " +
      "Switchover and failover by command still work; standbys are still kept streaming.",
    ],
    examples: { "pgraft ctl pause": "Before work on the machines" },
    options: { wait: ALWAYS_WAIT_OPTION },
    run: (_call, session) => setPaused(session, true),
  }),
  ctlCommand({
    path: "ctl resume",
    heading: "Failover",
    summary: "Resume automatic failover after a pause",
    examples: { "pgraft ctl resume": "After work on the machines" },
    options: { wait: ALWAYS_WAIT_OPTION },
    run: (_call, session) => setPaused(session, false),
  }),
  ctlCommand({
    path: "ctl replication mode",
    aliases: ["ctl mode", "ctl replication set-mode", "ctl set replication-mode"],
    summary: "Show or set how many standbys must flush a commit before it is acknowledged",
    about: [
      [
        "quorum  Half of the other members with PostgreSQL, rounded so that the primary and they are",
        "        a majority. Of two, one may go on alone when the other is lost; it is then degraded",
        "strict  Like quorum, but commits wait if no standby is available",
        "off     Asynchronous: if the primary's machine is lost, failover is manual and may lose commits",
      ].join("\n"),
      "The synchronous_mode of the configuration files applies only at bootstrap. A change is a version " +
      "of the configuration (pgraft ctl config history).",
    ],
    examples: {
      "pgraft ctl replication mode": "Show it",
      "pgraft ctl replication mode strict": "Block commits while no standby is available",
    },
    args: { mode: optionalArgument(choiceType("MODE", MODES), "quorum (or sync), strict, or off (or async)") },
    run: async ({ args: { mode: word } }, session) => {
      if (word === null) return await showMode(session);
      const mode = word === "sync" ? "quorum" : word === "async" ? "off" : word;
      const answer = await session.client.call("PUT /v1/synchronous-mode", {
        body: { mode, author: currentAuthor(session) },
      });
      await session.printSuccess(answer, `The mode is ${mode}`);
      if (mode === "off") await session.note(ASYNCHRONOUS_DETAIL);
    },
  }),
  ctlCommand({
    path: "ctl replication set-lag",
    instead: "ctl config set maximum_lag_on_failover=SIZE",
    aliases: ["ctl set lag-threshold"],
    summary: "Set how much WAL failover --allow-data-loss may lose in mode off",
    examples: { "pgraft ctl replication set-lag 16MB": "Lose at most about 16 MB in a failover" },
    args: { size: requiredArgument(textType("SIZE"), "Bytes, or a size with a unit") },
    run: ({ args: { size } }, session) =>
      submitConfigChange(session, "POST /v1/config", { cluster: { [CLUSTER_SETTINGS.maximumLagBytes.key]: size } }),
  }),
  ctlCommand({
    path: "ctl nodes tags",
    aliases: ["ctl tags"],
    summary: "Show or set what a node with PostgreSQL may be used for",
    about: [
      [
        "nofailover         Is never promoted, but still confirms commits and serves WAL",
        "noloadbalance      Gets no readers from the routers",
        "nosync             Is never a synchronous standby",
        "clonefrom          While it streams, others copy from it rather than from the primary",
        "cascade_from       The standby to stream from; the node is then not a synchronous standby",
        "failover_priority  0 to 1000, default 100: among nodes with the same data the highest wins",
      ].join("\n"),
      "Tags that are not named stay as they are.",
    ],
    examples: {
      "pgraft ctl nodes tags 3": "Show the tags of node 3",
      "pgraft ctl nodes tags 3 nofailover=true": "Node 3 shall never be the primary",
      "pgraft ctl nodes tags 2 failover_priority=200 clonefrom=false": "Prefer node 2, and copy from others",
    },
    options: { allowDowntime: ALLOW_DOWNTIME_OPTION },
    args: { node: NODE_ARGUMENT, tags: restArguments("KEY=VALUE", "Tags to set; else they are shown") },
    run: async ({ options, args: { node, tags } }, session) => {
      if (tags.length === 0) return await showTags(session, node);
      const given = Object.fromEntries(tags.map(readTag));
      const answer = await session.client.call("PUT /v1/nodes/:id/tags", {
        id: node,
        body: {
          ...await resolveNodeNames(session.client, given),
          ...options.allowDowntime && { allow_downtime: true },
        },
      });
      await session.printSuccess(answer, tagsText(session, node, answer.tags));
    },
  }),
];
