/**
 * The instructions that are printed after a node is set up, as commands that the operator can paste.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import { quoteShellWord } from "../../../base/mod.ts";
import type { InitializedNode } from "../../../server/members/local/init.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import { DEFAULT_CONFIG_FILE } from "../../../server/platform/config/sources.ts";
import { formatConnection } from "../../../server/router/dsn.ts";

/** The numbers for additional nodes. There are spare ones, because the first node may use some of them. */
const NODE_NUMBERS = [2, 3, 4, 5];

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
  return [
    "",
    "Log in:",
    `  PGPASSWORD=$(${sudo}cat ${quoteShellWord(firstUserPasswordFile)}) psql ${quoteShellWord(url)}`,
  ];
}

function backupLines({ backup: { target }, postgresql }: NodeConfig, ctl: string): string[] {
  if (!postgresql.managed) return [];
  if (target === null) return ["", `There are no backups yet: ${ctl} backup setup TARGET turns them on.`];
  const setup = `${ctl} backup setup ${quoteShellWord(target)}`;
  const s3Hint = target.startsWith("s3:") ? "; --s3-credentials FILE gives all of them the bucket's credentials" : "";
  return [
    "",
    `Nodes that join get the backup target. ${setup} checks it from each${s3Hint}.`,
  ];
}

/** Other machines cannot reach a loopback address, so all nodes of such a cluster run on this machine. */
function isSingleMachine(host: string): boolean {
  return host.startsWith("127.");
}

/** Returns the flags of `pgraft init` that lay out an additional node like the first one. */
function locationFlags(host: string, configFile: string, number: number | undefined): string {
  const name = `node${number}`;
  const isService = configFile === DEFAULT_CONFIG_FILE;
  if (!isSingleMachine(host)) return isService ? "" : ` --dir ${name}`;

  const directory = isService ? `/srv/pgraft/${name}` : join(dirname(configFile), "..", name);
  return ` --dir ${quoteShellWord(directory)} --address 127.0.0.${number}`;
}

/** Formats the commands with which additional nodes join the first one. `sudo` is the prefix of each. */
export function formatJoinLines(
  { host, configFile, tokens }: Omit<InitializedNode, "config"> & { readonly host: string },
  failureDomain: { readonly zone: string | null | undefined; readonly site: string | null | undefined },
  sudo: string,
): string[] {
  if (tokens.length === 0) return [];

  const where = isSingleMachine(host) ? "these on this" : "one of these on each other";
  const lines = ["", `Then run ${where} machine. Each works once, within an hour:`];
  const directoryName = basename(dirname(configFile));
  const unused = NODE_NUMBERS.filter((number) => host !== `127.0.0.${number}` && directoryName !== `node${number}`);
  for (const [index, token] of tokens.entries()) {
    lines.push(`  ${sudo}pgraft init${locationFlags(host, configFile, unused[index])} --join ${quoteShellWord(token)}`);
  }

  const flags: string[] = [];
  if (failureDomain.zone) flags.push("--node-zone NAME");
  if (failureDomain.site) flags.push("--node-site NAME");
  if (flags.length > 0) lines.push(`Add ${flags.join(" and ")} to each, to say where that machine is.`);

  lines.push("pgraft ctl join-token makes more.");
  return lines;
}

/** Tells the operator what to run next. */
export function formatNextSteps(
  { config, configFile, tokens }: InitializedNode,
  { isRoot }: { readonly isRoot: boolean },
): string {
  const sudo = isRoot ? "sudo " : "";
  const isService = configFile === DEFAULT_CONFIG_FILE;
  const flag = isService ? "" : ` --config ${quoteShellWord(configFile)}`;
  const lines = [
    "",
    "Start the node, and see the cluster:",
    `  ${sudo}${isService ? "systemctl enable --now pgraft" : `pgraft serve${flag}`}`,
    `  ${sudo}pgraft ctl${flag} status`,
    ...formatJoinLines({ host: config.raft.advertise.host, configFile, tokens }, config.node, sudo),
  ];
  const isFirstNode = tokens.length > 0;
  if (isFirstNode) lines.push(...backupLines(config, `${sudo}pgraft ctl${flag}`));
  lines.push(...loginLines(config, sudo), "");
  return lines.join("\n");
}
