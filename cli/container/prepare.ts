import { createHmac } from "node:crypto";
import { statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import {
  isLoopback,
  listNames,
  nullIfMissing,
  pathExists,
  readMemoryLimit,
  readTextFileIfExists,
  writePrivateFile,
} from "../../base/mod.ts";
import { findBinaries, listFilledUnlogged, parseMountPoints, showSetting } from "../../pg/instance/mod.ts";
import { authorityKeyOf, generateAuthority } from "../../server/members/certificates.ts";
import { RESTORED_FILE } from "../../server/members/restored.ts";
import { AUTO_TLS_DIRECTORY, AUTO_TLS_FILES } from "../../server/platform/config/derived_defaults.ts";
import { loadConfiguration } from "../../server/platform/config/load.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { formatConfigFile } from "../../server/platform/config/report.ts";
import { type Environment, formatConfigProblem } from "../../server/platform/config/sources.ts";
import { usageFailure } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import {
  containerHbaSettings,
  containerSuperuser,
  findVolumeLayout,
  moveDatabaseDown,
  newDatabaseSettings,
  readDatabaseFile,
  refuseContainer,
  refuseUncleanDatabase,
  serverArgumentSettings,
  type VolumeLayout,
} from "./volume.ts";

const DATA_HOME = "/var/lib/postgresql";
const SCRIPTS_DIR = "/docker-entrypoint-initdb.d";
const SCRIPT_RUNNER = "/usr/local/bin/pgraft-init-scripts";
/** Holds the pg_hba.conf of an adopted database. It also marks the adoption, which a restart must resume. */
const ADOPTED_HBA_FILE = "adopted_hba.conf";
/** Holds the parameters of an adopted database, whose own files soon show pgraft's values. */
const ADOPTED_PARAMETERS_FILE = "adopted_parameters.json";
/** The parameters in which the cluster overrides a database's own files, with PostgreSQL's defaults. */
const OVERRIDDEN_PARAMETERS = {
  wal_level: "replica",
  max_connections: "100",
  max_worker_processes: "8",
  max_wal_senders: "10",
  max_replication_slots: "10",
  max_prepared_transactions: "0",
  max_locks_per_transaction: "64",
  superuser_reserved_connections: "3",
  authentication_timeout: "60",
  wal_keep_size: "0",
  max_slot_wal_keep_size: "-1",
  hot_standby_feedback: "off",
  log_destination: "stderr",
};
const SSL_IS_ON = /^\s*ssl[\s=']+(?:on|true|yes|1)\b/im;
/** Docker's default. */
const SMALL_SHM_BYTES = 64 * 1024 * 1024;
const RAFT_PORT = 7400;

/** The variables whose values go into files, and the settings that name these files. */
const SECRET_VARIABLES = {
  POSTGRES_PASSWORD: "postgresql.superuser_password_file",
  PGRAFT_SECRET: "cluster.secret_file",
};

/** Writes a container's configuration and readies its volume. All checks come before the first change to the volume. */
export async function prepareContainer(io: Io, file: string, args: readonly string[]): Promise<string> {
  const { env } = io;
  const layout = await findVolumeLayout({
    home: DATA_HOME,
    pgdata: env["PGDATA"] ?? "",
    major: env["PG_MAJOR"] ?? "",
    nextMajor: env["PG_NEXT_MAJOR"] ?? "",
    mounts: parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo")),
  });
  // Imported lazily, so that other commands start faster.
  const { refuseOtherFormat } = await import("../../server/mod.ts");
  await refuseOtherFormat(layout.nodeDir);
  const adoptedHba = await findAdoptedHba(env, layout);
  const settings = {
    "node.data_dir": layout.nodeDir,
    ...clusterSettings(env),
    "cluster.adopt": String(adoptedHba !== null),
    "raft.auto_tls": "true",
    "api.listen": "0.0.0.0:8008",
    "api.auto_tls": env["PGRAFT_RAFT_AUTO_TLS"] || "true",
    "postgresql.listen": `0.0.0.0:${env["PGPORT"] || 5432}`,
    "postgresql.data_dir": layout.dataDir,
    "postgresql.version": layout.major,
    "postgresql.wal_dir": env["POSTGRES_INITDB_WALDIR"] ?? "",
    "postgresql.superuser": containerSuperuser(env),
    "postgresql.tune": "true",
    // Containers without a limit of their own are taken to share one machine, as those of compose.yaml do.
    "postgresql.nodes_per_machine": String(
      await readMemoryLimit() < Infinity ? 1 : env["PGRAFT_NODES"]?.match(/[^\s,]+/g)?.length ?? 1,
    ),
    // PostgreSQL cannot outlive the container.
    "postgresql.on_stop": "stop",
    ...layout.database === "none" && await bootstrapSettings(env),
    ...serverArgumentSettings(args),
    ...containerHbaSettings(env, adoptedHba),
  };
  const config = await writeConfiguration(env, file, settings);
  await warnOfSmallShm(io);
  if (layout.database === "at_top") {
    await moveDatabaseDown(layout);
    await io.err(`pgraft: Moved the database to ${layout.dataDir}\n`);
  }
  await Deno.mkdir(layout.nodeDir, { recursive: true, mode: 0o700 });
  if (adoptedHba !== null) {
    await writePrivateFile(join(layout.nodeDir, ADOPTED_HBA_FILE), adoptedHba);
    await writeConfiguration(env, file, { ...await keepAdoptedParameters(layout), ...settings });
  }
  // Kubernetes' fsGroup opens all files to the group. PostgreSQL refuses that for its directory, and pgraft for keys.
  if (layout.database !== "none") await Deno.chmod(layout.dataDir, 0o700);
  for (const key of [AUTO_TLS_FILES.tlsKey, AUTO_TLS_FILES.tlsCaKey]) {
    await nullIfMissing(Deno.chmod(join(layout.nodeDir, AUTO_TLS_DIRECTORY, key), 0o600));
  }
  // A restore makes a new secret, which would not accept the link.
  if (!env["PGRAFT_RESTORE_TO"] && !await pathExists(join(layout.nodeDir, "raft"))) {
    const { firstLinkLines } = await import("../../server/web_ui/links.ts");
    await io.err(`pgraft: ${await firstLinkLines(config)}`);
  }
  return layout.nodeDir;
}

/** It follows from the authority's key, which stays when the secret is rotated. */
async function writeRouteToken(directory: string, authorityKey: string): Promise<void> {
  await writePrivateFile(
    join(directory, "route_token"),
    createHmac("sha256", authorityKey).update("route").digest("hex"),
  );
}

/** Writes what a router needs to serve the nodes that have the same PGRAFT_SECRET. */
export async function prepareRouter({ PGRAFT_SECRET: secret }: Environment, directory: string): Promise<void> {
  if (!secret) refuseContainer("The router needs the nodes' secret", "PGRAFT_SECRET: the same as on the nodes");
  const authority = generateAuthority(authorityKeyOf(secret.trim()));
  const { writeRouterCertificate } = await import("../../server/router/standalone.ts");
  await writeRouterCertificate(directory, authority);
  await writeRouteToken(directory, authority.key);
  await writePrivateFile(join(directory, "ca.crt"), authority.certificate.toString());
}

function clusterSettings(env: Environment): Record<string, string> {
  if (env["PGRAFT_CLUSTER_MEMBERS"] || env["PGRAFT_CLUSTER_JOIN"]) return {};
  const nodes = env["PGRAFT_NODES"] ?? "";
  if (nodes !== "" && !env["PGRAFT_SECRET"] && !env["PGRAFT_CLUSTER_SECRET_FILE"]) {
    refuseContainer("The nodes of a cluster need a shared secret", "PGRAFT_SECRET: the output of openssl rand -hex 32");
  }
  return memberSettings(Deno.hostname(), nodes);
}

async function bootstrapSettings(env: Environment): Promise<Record<string, string>> {
  // A witness has no database.
  if (env["PGRAFT_POSTGRESQL_MANAGED"] === "false") return {};
  const hasScripts = (await listNames(SCRIPTS_DIR)).length > 0;
  return { ...newDatabaseSettings(env), "postgresql.first_program": hasScripts ? SCRIPT_RUNNER : "" };
}

/** Returns the rules of a database that another image made. Null if pgraft made the database, or there is none. */
async function findAdoptedHba(env: Environment, layout: VolumeLayout): Promise<string | null> {
  if (layout.database === "none" || await pathExists(join(layout.nodeDir, RESTORED_FILE))) return null;
  if (await pathExists(join(layout.nodeDir, "raft"))) {
    return await readTextFileIfExists(join(layout.nodeDir, ADOPTED_HBA_FILE));
  }
  await refuseUncleanDatabase(layout);
  if (env["PGRAFT_EMPTY_UNLOGGED"] !== "true") await refuseFilledUnlogged(layout);
  // Otherwise a node with an empty volume could create a new database first.
  if (/\S[\s,]+\S/.test(env["PGRAFT_NODES"] ?? "") && !env["PGRAFT_CLUSTER_ADOPT"]) {
    refuseContainer(
      "The volume holds a database, and all nodes must agree to take it over",
      'PGRAFT_CLUSTER_ADOPT: "true"',
    );
  }
  for (const name of ["postgresql.conf", "postgresql.auto.conf"]) {
    const text = await readDatabaseFile(layout, name) ?? "";
    if (SSL_IS_ON.test(text) && env["PGRAFT_POSTGRESQL_AUTO_TLS"] !== "true" && !env["PGRAFT_POSTGRESQL_TLS_CERT"]) {
      refuseContainer(
        `${name} turns ssl on, and pgraft's certificate would replace the one that your clients trust; set PGRAFT_POSTGRESQL_TLS_CERT, _KEY and _CA, or allow that`,
        'PGRAFT_POSTGRESQL_AUTO_TLS: "true"',
      );
    }
    if (!/^\s*hba_file\b/im.test(text)) continue;
    // The unused pg_hba.conf may admit more than that file.
    throw usageFailure(`${name} sets hba_file; copy that file's rules to pg_hba.conf, and remove the line`);
  }
  const maps = (await readDatabaseFile(layout, "pg_ident.conf") ?? "").replaceAll(/^[ \t]*(?=[^#\s])/gm, "map ");
  return `${await readDatabaseFile(layout, "pg_hba.conf") ?? ""}\n${maps}`;
}

/** The first start is that of a standby, which empties them. A database that is half moved has passed this check. */
async function refuseFilledUnlogged({ dataDir, database, major }: VolumeLayout): Promise<void> {
  const directory = database === "at_top" ? dirname(dataDir) : dataDir;
  // The node refuses a directory without pg_control, and says why.
  for (const name of ["PG_VERSION", "global/pg_control"]) if (!await pathExists(join(directory, name))) return;
  if ((await listFilledUnlogged(directory, Number(major))).length === 0) return;
  refuseContainer(
    "Unlogged tables or sequences would be emptied; keep them with ALTER TABLE … SET LOGGED in your former image, or allow it",
    'PGRAFT_EMPTY_UNLOGGED: "true"',
  );
}

/** Returns the settings that keep an adopted database's parameters in force. They are read until the node has begun. */
async function keepAdoptedParameters({ nodeDir, dataDir, major }: VolumeLayout): Promise<Record<string, string>> {
  const file = join(nodeDir, ADOPTED_PARAMETERS_FILE);
  if (await pathExists(join(nodeDir, "raft"))) return JSON.parse(await readTextFileIfExists(file) ?? "{}");
  const binaries = await findBinaries(null, Number(major));
  const settings: Record<string, string> = {};
  for (const [name, byDefault] of Object.entries(OVERRIDDEN_PARAMETERS)) {
    // The node refuses files that PostgreSQL can't read, and says why.
    const value = (await showSetting(binaries, dataDir, name)).stdout.trim();
    if (value !== "" && value !== byDefault) settings[`postgresql.parameters.${name}`] = value;
  }
  await writePrivateFile(file, JSON.stringify(settings));
  return settings;
}

async function writeConfiguration(
  env: Environment,
  file: string,
  settings: Readonly<Record<string, string>>,
): Promise<NodeConfig> {
  const directory = dirname(file);
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 }).catch(() =>
    refuseContainer(`${directory} can't be created`, "tmpfs: [/tmp, /run/postgresql]")
  );
  const entries = Object.entries(settings);
  for (const [variable, setting] of Object.entries(SECRET_VARIABLES)) {
    if (!env[variable]) continue;
    const path = join(directory, variable.toLowerCase());
    await writePrivateFile(path, `${env[variable]}\n`);
    entries.push([setting, path]);
  }
  // It counts only where api.route_token_file names it, as in compose.yaml.
  if (env["PGRAFT_SECRET"]) await writeRouteToken(directory, authorityKeyOf(env["PGRAFT_SECRET"].trim()));
  await writePrivateFile(file, formatConfigFile(Object.fromEntries(entries)));
  const loaded = await loadConfiguration({ args: ["--config", file], env, readFile: readTextFileIfExists });
  if (loaded.ok) return loaded.config;
  throw usageFailure(
    "The container's variables give a wrong configuration:",
    ...loaded.errors.map(formatConfigProblem),
  );
}

async function warnOfSmallShm(io: Io): Promise<void> {
  const { blocks, bsize } = await statfs("/dev/shm");
  if (blocks === 0 || blocks * bsize > SMALL_SHM_BYTES) return;
  await io.err(
    "pgraft: /dev/shm has 64 MB or less, so large parallel queries will fail; write a line such as:\n  shm_size: 256mb\n",
  );
}

/** Derives a node's ID and addresses from the container's host name. */
export function memberSettings(hostname: string, nodes: string): Record<string, string> {
  const hosts = nodes.split(/[\s,]+/).filter((host) => host !== "");
  const [first] = hosts;
  // The container engine generates a new host name for each container, so it can't name the node.
  if (first === undefined) return { "node.id": "1", "cluster.members": `1@${loneHost(hostname)}:${RAFT_PORT}` };
  // A StatefulSet counts from 0, and IDs start at 1.
  const offset = hosts.some((host) => numberOf(host) === 0) ? 1 : 0;
  const name = shortName(hostname);
  const own = hosts.find((host) => shortName(host) === name);
  const all = own === undefined ? [...hosts, name] : hosts;
  refuseSameNumber(all);
  const identity = { "node.id": String(numberOf(name) + offset), "node.name": name };
  if (own !== undefined) {
    const members = hosts.map((host) => `${numberOf(host) + offset}@${host}:${RAFT_PORT}`);
    return { ...identity, "cluster.members": members.join(", ") };
  }
  if (!hosts.some((host) => stemOf(host) === stemOf(name))) {
    refuseContainer(
      `This container's host name, ${name}, is not like those in PGRAFT_NODES`,
      `hostname: ${shortName(first)}`,
    );
  }
  const domain = first.slice(shortName(first).length);
  return {
    ...identity,
    "cluster.join": hosts.map((host) => `${host}:${RAFT_PORT}`).join(", "),
    "raft.advertise": `${name}${domain}:${RAFT_PORT}`,
  };
}

/** Some of the engine's random host names have only digits, and those are no names. */
function loneHost(hostname: string): string {
  if (!/^\d+$/.test(hostname)) return hostname;
  const own = Deno.networkInterfaces().find(({ family, address }) => family === "IPv4" && !isLoopback(address));
  return own?.address ?? "127.0.0.1";
}

function shortName(host: string): string {
  return host.replace(/\..*/, "");
}

function stemOf(host: string): string {
  return shortName(host).replace(/\d+$/, "");
}

function numberOf(host: string): number {
  const digits = /\D(\d+)$/.exec(shortName(host))?.[1];
  return digits === undefined
    ? refuseContainer(`The host name ${host} does not end in the node's number`, "hostname: pg1")
    : Number(digits);
}

function refuseSameNumber(hosts: readonly string[]): void {
  for (const [number, same] of Map.groupBy(hosts, numberOf)) {
    if (same.length === 1) continue;
    refuseContainer(`The nodes ${same.join(" and ")} both have the number ${number}`, "PGRAFT_NODES: pg1,pg2,pg3");
  }
}
