import { basename, dirname, join, resolve } from "node:path";
import {
  commandWord,
  ipBytes,
  isLoopback,
  isUnspecified,
  parseHost,
  splitCommaList,
  type ValueType,
} from "../../base/mod.ts";
import { describeMachine, formatTuned, tuneAround } from "../../server/ha/postgres/tuning.ts";
import type { InitializedNode } from "../../server/members/init.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import type { SettingTexts } from "../../server/platform/config/report.ts";
import { BACKUP_SETTINGS } from "../../server/platform/config/sections/backup.ts";
import { POSTGRESQL_SETTINGS } from "../../server/platform/config/sections/postgresql.ts";
import { HOSTS_TYPE } from "../../server/platform/config/sections/value_types.ts";
import { CLUSTER_SETTINGS } from "../../server/platform/config/settings.ts";
import { DEFAULT_CONFIG_FILE } from "../../server/platform/config/sources.ts";
import { formatConnection } from "../../server/router/dsn.ts";
import { CA_NOT_REPLACED } from "../ctl/secret_notes.ts";
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { usageFailure } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { flagOption, restArguments, valueOption, type Values } from "../framework/options.ts";
import { escapeLine } from "../framework/text.ts";
import { FILE_TYPE, textType, valueType } from "../framework/value_types.ts";
import { readWrittenFlags, REWIND_OPTION, WRITTEN_FLAGS } from "./node_flags.ts";

const MAX_ANSWERS = 5;

/** The address of one machine. */
export const MACHINE_TYPE: ValueType<string> = valueType(
  "HOST",
  "an IP address or a host name that others can reach, without a port",
  (text) => {
    const host = parseHost(text);
    return host === null || isUnspecified(host) ? null : host;
  },
);

/** The networks that may log in. */
const NETWORKS_TYPE = valueType(
  "NETWORKS",
  "all, or networks such as 10.0.0.0/24,10.1.0.0/16",
  (text) => splitCommaList(text).every(isNetwork) ? text : null,
);

const OPTIONS = {
  join: valueOption(textType("TOKEN"), "Join the cluster that made this token", { env: "PGRAFT_JOIN_TOKEN" }),
  replace: valueOption(textType("NAME"), "With --join: take the name and the place of this dead or removed node"),
  rewind: REWIND_OPTION,
  address: valueOption(MACHINE_TYPE, "Where other nodes and clients reach this machine"),
  dir: valueOption(
    { ...FILE_TYPE, placeholder: "DIRECTORY" },
    "Keep everything there, not in /etc/pgraft and /var/lib/pgraft",
  ),
  allow: valueOption(
    NETWORKS_TYPE,
    "The networks of clients and nodes, which may log in with TLS and a password; else all",
  ),
  domain: valueOption(
    { ...HOSTS_TYPE, placeholder: "DOMAINS" },
    "The domains of the nodes' names; the certificate authority signs for no others",
  ),
  yes: flagOption("Take the defaults without a question"),
};

async function askForCluster(ask: AskOperator, given: SettingTexts): Promise<SettingTexts> {
  const { name } = CLUSTER_SETTINGS;
  const { firstUser, firstDatabase, managed } = POSTGRESQL_SETTINGS;
  const settings = { ...given };
  settings["cluster.name"] ??= await ask("Name of the cluster", name.type, name.default ?? "");
  const isManaged = managed.type.parse(given["postgresql.managed"] ?? "true");
  if (isManaged.ok && !isManaged.value) return settings;
  const user = settings["postgresql.first_user"] ??= await ask("First user", firstUser.type, "app");
  settings["postgresql.first_database"] ??= await ask("First database", firstDatabase.type, user);
  const target = settings["backup.target"] ??
    await ask(
      "Backup target (a shared directory or s3://BUCKET/PREFIX; empty for later)",
      BACKUP_SETTINGS.target.type,
      "",
    );
  if (target !== "") settings["backup.target"] = target;
  return settings;
}

async function init(options: Values<typeof OPTIONS>, given: SettingTexts, io: Io): Promise<InitializedNode> {
  const { checkInitDirectory, initFirstNode, initJoiningNode } = await import("../../server/members/init.ts");
  const usual = dirname(DEFAULT_CONFIG_FILE);
  const directory = resolve(options.dir ?? usual);
  const { replace, rewind } = options;
  if (rewind && replace === null) throw usageFailure("--rewind needs --replace with this node's name");
  await checkInitDirectory(directory, replace !== null);
  const ask: AskOperator = askerOf(io, options.yes);
  // An unset variable in a script must not bootstrap a second cluster.
  const token = options.join ?? (await ask("Join token (empty for a new cluster)", textType("TOKEN"), "") || null);
  if (token === null && replace !== null) {
    throw usageFailure("--replace needs --join TOKEN: pgraft ctl join-token prints one on a member");
  }
  const host = options.address ?? await askForAddress(ask);
  const settings = directory === usual ? given : { "node.data_dir": join(directory, "data"), ...given };
  if (token === null) {
    const chosen = await askForCluster(ask, settings);
    const networks = options.allow ?? await ask("Networks of the clients and the nodes", NETWORKS_TYPE, "all");
    return await initFirstNode({ directory, host, settings: chosen }, splitCommaList(networks), options.domain ?? []);
  }
  if (options.allow !== null || options.domain !== null) {
    throw usageFailure(
      "A joining node takes the cluster's pg_hba rules and certificate authority: leave --allow and --domain out",
    );
  }
  return await initJoiningNode(
    { directory, host, settings, ...replace !== null && { replaces: replace, rewind } },
    token,
    (text) => io.err(`${escapeLine(text)}\n`),
  );
}

export const INIT_COMMAND: CliCommand = defineCommand({
  path: "init",
  aliases: ["ctl bootstrap init", "ctl cluster create"],
  summary: "Write the configuration, secrets and certificates of a new node",
  about: [
    "Without --join the node is the first of a new cluster, and the command prints the lines for two more. " +
    "On a terminal it asks for what the flags leave open. It overwrites nothing and starts nothing.",
    "--replace is refused while that node runs or is the primary. On its own machine, its files are moved aside. " +
    "The new node inherits its zone and site. Any other node needs --node-zone and --node-site where the members have them.",
  ],
  examples: {
    "pgraft init": "Ask, and write /etc/pgraft; run it as root",
    "pgraft init --join TOKEN": "Set up a further node",
    "pgraft init --join TOKEN --replace node2": "Set up a node that takes the place of node2",
    "pgraft init --dir node1 --address 127.0.0.1 --yes": "Set up a node in a directory, without root",
  },
  options: OPTIONS,
  args: { settings: restArguments("SETTING", "Settings for the file, as flags") },
  settingFlags: WRITTEN_FLAGS,
  run: async ({ options, args }, { io }) => {
    const node = await init(options, readWrittenFlags(args.settings), io);
    const { configFile, config: { node: { id, name }, cluster } } = node;
    await io.out(
      `Wrote ${configFile}, secrets and certificates for ${name} (ID ${id}) of ${cluster.name}` +
        `${formatPlace(node.config)}.\n${await formatTuning(node.config)}${formatNextSteps(node, io)}`,
    );
    // A link would be signed with the secret that the replacement invalidates.
    if (options.replace !== null) {
      return await io.out(
        `\nReplacing a member invalidates the cluster secret, unless you supplied it: start this node before you create another join token.\n${CA_NOT_REPLACED}.\n`,
      );
    }
    const { firstLinkLines } = await import("../../server/web_ui/links.ts");
    await io.out(`\n${await firstLinkLines(node.config)}`);
  },
});

async function formatTuning(config: NodeConfig): Promise<string> {
  const { tune, parameters, nodesPerMachine: nodes } = config.postgresql;
  if (!tune || config.cluster.adopt) return "";
  const { measureMachine } = await import("../../server/ha/postgres/resources.ts");
  const machine = await measureMachine(config);
  return [
    `\nPostgreSQL will be sized to ${describeMachine(machine)}${nodes > 1 ? `, as one of ${nodes} nodes here` : ""}:`,
    ...tuneAround(machine, parameters).map((one) => `  ${formatTuned(one)}`),
    "Your own values in [postgresql.parameters] win. Later, pgraft ctl tune sizes it anew.\n",
  ].join("\n");
}

/** A replacement may have inherited its place, so the operator is told which it is. */
function formatPlace({ node: { zone, site } }: NodeConfig): string {
  const parts = [...zone ? [`zone ${zone}`] : [], ...site ? [`site ${site}`] : []];
  return parts.length === 0 ? "" : `, in ${parts.join(" of ")}`;
}

function loginLines({ cluster, postgresql, router }: NodeConfig, sudo: string): string[] {
  const { firstUser, firstDatabase, firstUserPasswordFile, advertise, tlsCa } = postgresql;
  if (!firstUser || !firstUserPasswordFile || !tlsCa) return [];
  const url = formatConnection("url", {
    routers: [{ host: advertise.host, port: (router.readWrite ?? advertise).port }],
    user: firstUser,
    database: firstDatabase ?? "postgres",
    caFile: tlsCa,
    failoverTimeoutMs: cluster.failoverTimeoutMs,
  });
  return ["", "Log in:", `  PGPASSWORD=$(${sudo}cat ${commandWord(firstUserPasswordFile)}) psql ${commandWord(url)}`];
}

function backupLines({ backup: { target }, postgresql }: NodeConfig, ctl: string): string[] {
  if (!postgresql.managed) return [];
  if (target === null) return ["", `There are no backups yet: ${ctl} backup setup TARGET turns them on.`];
  const more = target.startsWith("s3:") ? "; --s3-credentials FILE gives all of them the bucket's credentials" : "";
  return [
    "",
    `Nodes that join get the backup target. ${ctl} backup setup ${commandWord(target)} checks it from each${more}.`,
  ];
}

/** The commands with which further nodes join the first one. */
export function formatJoinLines(
  { host, configFile, tokens }: Omit<InitializedNode, "config"> & { readonly host: string },
  place: { readonly zone: string | null | undefined; readonly site: string | null | undefined },
  sudo: string,
): string[] {
  const isService = configFile === DEFAULT_CONFIG_FILE;
  // Other machines can't reach a loopback address, so the further nodes run beside this one.
  const isLocal = host.startsWith("127.");
  const directory = dirname(configFile);
  const free = [2, 3, 4, 5].filter((n) => host !== `127.0.0.${n}` && basename(directory) !== `node${n}`);
  const joins = tokens.map((token, at) => {
    const name = `node${free[at]}`;
    const where = isLocal
      ? ` --dir ${commandWord(isService ? `/srv/pgraft/${name}` : join(directory, "..", name))} ` +
        `--address 127.0.0.${free[at]}`
      : isService
      ? ""
      : ` --dir ${name}`;
    return `  ${sudo}pgraft init${where} --join ${commandWord(token)}`;
  });
  const places = (["zone", "site"] as const).filter((key) => place[key]).map((key) => `--node-${key} NAME`);
  return joins.length === 0 ? [] : [
    "",
    `Then run ${isLocal ? "these on this" : "one of these on each other"} machine. Each works once, within an hour:`,
    ...joins,
    ...places.length === 0 ? [] : [`Add ${places.join(" and ")} to each, to say where that machine is.`],
    "pgraft ctl join-token makes more.",
  ];
}

/** Tells the operator what to run next. */
export function formatNextSteps(
  { config, configFile, tokens }: InitializedNode,
  { isRoot }: { readonly isRoot: boolean },
): string {
  const sudo = isRoot ? "sudo " : "";
  const isService = configFile === DEFAULT_CONFIG_FILE;
  const flag = isService ? "" : ` --config ${commandWord(configFile)}`;
  return [
    "",
    "Start the node, and see the cluster:",
    `  ${sudo}${isService ? "systemctl enable --now pgraft" : `pgraft serve${flag}`}`,
    `  ${sudo}pgraft ctl${flag} status`,
    ...formatJoinLines({ host: config.raft.advertise.host, configFile, tokens }, config.node, sudo),
    ...tokens.length === 0 ? [] : backupLines(config, `${sudo}pgraft ctl${flag}`),
    ...loginLines(config, sudo),
    "",
  ].join("\n");
}

/** Asks for a valid text. An empty answer takes `fallback`. */
type AskOperator = (question: string, type: ValueType<unknown>, fallback: string) => Promise<string>;

function isNetwork(text: string): boolean {
  const [, host = "", bits] = /^(.+)\/(\d+)$/.exec(text) ?? [];
  const bytes = ipBytes(host);
  return bytes ? Number(bits) <= 8 * bytes.length : text === "all";
}

/** Without a terminal, or with `takesDefaults`, it does not ask. */
export function askerOf(io: Io, takesDefaults: boolean): AskOperator {
  return io.inIsTerminal && !takesDefaults
    ? askOnTerminal(io)
    : (_question, _type, fallback) => Promise.resolve(fallback);
}

/** Returns a function that asks on the terminal until the answer is valid. */
function askOnTerminal(io: Io): AskOperator {
  return async (question, type, fallback) => {
    for (let count = 0; count < MAX_ANSWERS; count++) {
      await io.err(fallback ? `${question} [${fallback}]: ` : `${question}: `);
      const line = await io.readLine();
      if (line === null) break;
      const answer = line.trim() || fallback;
      if (type.parse(answer).ok) return answer;
      await io.err(`Allowed: ${type.allowed}\n`);
    }
    throw usageFailure("Nothing was written");
  };
}

/** Asks for this machine's address. It has a default only if there is no choice. */
export async function askForAddress(ask: AskOperator): Promise<string> {
  const found = Deno.networkInterfaces().filter(({ family, address }) => family === "IPv4" && !isLoopback(address)).map(
    ({ address }) => address,
  );
  const choices = found.length > 1 ? ` (${found.join(", ")})` : "";
  const fallback = found.length === 1 ? found.join() : "";
  const host = parseHost(await ask(`Address of this machine${choices}`, MACHINE_TYPE, fallback));
  if (host !== null) return host;
  throw usageFailure(`It is unclear at which address others reach this machine${choices}: give --address HOST`);
}
