/**
 * Derives a new node's configuration file and tags from what its member has reported about the source.
 *
 * @module
 */
import { join } from "node:path";
import { formatHostPort, isLoopback, parseHostPort } from "../../base/mod.ts";
import { type Imported, mergeImported } from "../compat/import.ts";
import { isPatroniTrue } from "../compat/patroni_file.ts";
import { INIT_FILES, listenHostFor, PORTS } from "../members/local/init_settings.ts";
import type { SettingTexts } from "../platform/config/setting_texts.ts";
import { NODE_SETTINGS } from "../platform/config/settings.ts";
import { carryParameters, carryRules } from "./carry_over.ts";
import type { AdoptionRequest, InspectedMember } from "./request.ts";

const FLAG_TAGS = ["nofailover", "noloadbalance", "nosync", "clonefrom"];
/** Patroni's default priority is 1, and pgraft's 100. */
const PRIORITY_OFFSET = 99;
const MAX_PRIORITY = 1000;

/** Whether pgraft has an equivalent of one of Patroni's tags. */
function isSupportedTag(tag: string, value: string): boolean {
  if (tag === "failover_priority") return /^-?\d+$/.test(value);
  return tag === "replicatefrom" || FLAG_TAGS.includes(tag);
}

/** Returns the arguments of `pgraft ctl node tags` for a supported tag. A flag that is off needs none. */
function translateTag(tag: string, value: string, members: readonly InspectedMember[]): string[] {
  if (FLAG_TAGS.includes(tag)) return isPatroniTrue(value) ? [`${tag}=true`] : [];
  if (tag === "replicatefrom") {
    // Patroni names the upstream standby, and pgraft uses its ID. A name that is not a member yields no tag.
    return members.filter(({ name }) => name === value).map(({ id }) => `cascade_from=${id}`);
  }

  // That leaves failover_priority. In Patroni, a member without a positive one is never promoted.
  if (Number(value) <= 0) return ["nofailover=true"];
  const priority = Math.min(Number(value) + PRIORITY_OFFSET, MAX_PRIORITY);
  return [`failover_priority=${priority}`];
}

/** Returns the arguments of one `pgraft ctl node tags` for each member that has tags. */
export function tagCommandsOf(members: readonly InspectedMember[]): string[][] {
  const commands: string[][] = [];
  for (const { id, tags } of members) {
    const supported = Object.entries(tags).filter(([tag, value]) => isSupportedTag(tag, value));
    // Two tags can both translate to nofailover=true.
    const args = new Set(supported.flatMap(([tag, value]) => translateTag(tag, value, members)));
    if (args.size > 0) commands.push([String(id), ...args]);
  }
  return commands;
}

/** Returns the listen addresses that `pgraft init` would write. Under Patroni they come from patroni.yml instead. */
function addressesOf({ source, host, server }: InspectedMember): SettingTexts {
  const { running } = server;
  if (source.kind === "patroni") return {};
  // A server that was restricted to this one address must not become reachable at others.
  const listensOnHostOnly = source.kind === "local" && running["listen_addresses"]?.value === host;
  const port = Number(running["port"]?.value);
  const settings: Record<string, string> = {
    "postgresql.listen": formatHostPort({ host: listensOnHostOnly ? host : listenHostFor(host), port }),
    "api.listen": formatHostPort({ host: listenHostFor(host), port: PORTS.api }),
    "api.auto_tls": "true",
  };
  // The sockets of several nodes on one machine would collide.
  if (source.kind === "remote" && isLoopback(host)) settings["postgresql.public_socket"] = "false";
  return settings;
}

/** Lists what is not carried over to a member's node. */
function notesOf({ tags, server }: InspectedMember, members: readonly InspectedMember[]): string[] {
  const notes: string[] = [];
  for (const [tag, value] of Object.entries(tags)) {
    if (!isSupportedTag(tag, value)) notes.push(`tags.${tag}: no equivalent in pgraft`);
  }
  if (server.parameters["archive_command"]) {
    notes.push(
      "the environment of archive_command: HOME will be /, and the command must set any variables that it requires",
    );
  }
  if (members.length === 2) {
    notes.push("automatic failover: a two-node cluster cannot fail over until you add a witness");
  }
  return notes;
}

/** Returns the configuration of a member's node. All nodes get the primary's pg_hba rules. */
export function nodeConfigOf(
  member: InspectedMember,
  primary: InspectedMember,
  members: readonly InspectedMember[],
  request: AdoptionRequest,
): Imported {
  const { overrides } = request;
  const raftPort = parseHostPort(overrides["raft.listen"] ?? "")?.port ?? PORTS.raft;
  const nodeDir = overrides["node.data_dir"] ?? NODE_SETTINGS.dataDir.default ?? "";
  const clusterSettings: Record<string, string> = {
    "cluster.members": members.map(({ id, host }) => `${id}@${formatHostPort({ host, port: raftPort })}`).join(", "),
    "cluster.adopt": "true",
    "cluster.secret_file": join(request.directory, INIT_FILES.secret),
  };
  if (members.length === 1) clusterSettings["cluster.bootstrap_file"] = join(nodeDir, "may_bootstrap");

  // Later entries take precedence, so the operator's overrides come last.
  const settings = {
    ...addressesOf(member),
    ...carryParameters(member.source.kind, member.server),
    ...carryRules(primary.server, overrides).settings,
    "node.id": String(member.id),
    ...clusterSettings,
    "raft.listen": formatHostPort({ host: listenHostFor(member.host), port: raftPort }),
    "raft.auto_tls": "true",
    "postgresql.superuser": member.server.superuser,
    "postgresql.os_user": member.user,
    ...overrides,
  };
  // For a local server, --postgresql-data-dir only selects it. The paths of the running process take precedence.
  if (member.source.kind === "local") Object.assign(settings, member.node.settings);
  return mergeImported(member.node, { settings, notes: notesOf(member, members) });
}
