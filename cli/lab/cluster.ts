/**
 * Launches a temporary cluster on this machine: finds PostgreSQL, writes the nodes' files and starts them.
 *
 * @module
 */
import { join } from "node:path";
import { findAccount, type OsAccount, randomHex } from "../../base/mod.ts";
import { formatConfigFile, type SettingTexts } from "../../server/platform/config/setting_texts.ts";
import { chownToAccount } from "../../server/platform/os/root_files.ts";
import type { LabNode } from "./node.ts";

const USER = "postgres";
/** This user exists on every machine, and is good enough for throwaway data. */
const FALLBACK_USER = "nobody";
const SECRET_BYTES = 32;
/** Matches the settings that a witness (a member that votes, but has no database) must not have. */
const DATABASE_NODE_SETTING = /^(?:router\.|postgresql\.(?!managed|os_user))/;
const LOG_LINES = 12;

/** Prints a line of progress. */
export type PrintLine = (line: string) => Promise<void>;

/** The options of a local cluster. */
export interface LabOptions {
  /** PostgreSQL's major version; null for the newest available. */
  readonly major: number | null;
  readonly printLine: PrintLine;
}

/** The PostgreSQL that the nodes run. */
export interface LabPostgres {
  readonly binDir: string;
  /** The OS user to which the nodes switch; null if this process is not root. */
  readonly account: OsAccount | null;
  /** Such as `PostgreSQL 18.4 from npm`. */
  readonly description: string;
}

/** Returns the user that the nodes run as under root; null if this process is not root. */
export function nodeAccount(): OsAccount | null {
  if (Deno.uid() !== 0) return null;
  const account = findAccount(USER) ?? findAccount(FALLBACK_USER);
  if (account) return account;
  throw new Error(
    `PostgreSQL cannot run as root, and OS user ${USER} does not exist; create it, or run the demo as a regular user`,
  );
}

/** Finds or downloads PostgreSQL, and the user to run it as. */
export async function findLabPostgres(root: string, { major, printLine }: LabOptions): Promise<LabPostgres> {
  const { findSharedPostgres } = await import("../../server/postgres/binaries.ts");
  // The progress callback is synchronous, so its writes are awaited afterwards.
  const printing: Promise<void>[] = [];
  const { version, isFromNpm, binDir } = await findSharedPostgres({
    major,
    directory: root,
    onProgress: (line) => printing.push(printLine(line)),
  });
  await Promise.all(printing);
  const account = nodeAccount();
  if (account && account.name !== USER) {
    await printLine(`OS user ${USER} does not exist; running PostgreSQL as ${account.name}, in ${root}`);
  }
  const origin = isFromNpm ? "from npm" : `from ${binDir}`;
  return { binDir, account, description: `PostgreSQL ${version} ${origin}` };
}

/** Writes a new secret that the nodes can read, and returns it. */
export async function writeSecret(path: string, { account }: LabPostgres, bytes = SECRET_BYTES): Promise<string> {
  const secret = randomHex(bytes);
  await Deno.writeTextFile(path, secret, { mode: 0o600 });
  if (account) chownToAccount(path, account);
  return secret;
}

/** Drops the settings of PostgreSQL and the router if the node is a witness. */
function applicableSettings(settings: SettingTexts): SettingTexts {
  const isWitness = settings["postgresql.managed"] === "false";
  if (!isWitness) return settings;
  return Object.fromEntries(Object.entries(settings).filter(([name]) => !DATABASE_NODE_SETTING.test(name)));
}

/**
 * Writes the secret and the configuration of a new cluster, and starts its nodes without waiting for them. `settingsOf`
 * adds to a node's settings, or overrides them.
 */
export async function launchCluster(
  root: string,
  postgres: LabPostgres,
  nodes: readonly LabNode[],
  settingsOf: (node: LabNode) => SettingTexts,
): Promise<void> {
  const secretFile = join(root, "secret");
  await writeSecret(secretFile, postgres);
  const osUser: SettingTexts = postgres.account ? { "postgresql.os_user": postgres.account.name } : {};

  for (const node of nodes) {
    const settings: SettingTexts = {
      "node.id": String(node.id),
      "node.data_dir": node.directory,
      "cluster.members": nodes.map((member) => `${member.id}@${member.address("raft")}`).join(", "),
      "cluster.secret_file": secretFile,
      "raft.listen": node.address("raft"),
      "api.listen": node.address("api"),
      "postgresql.bin_dir": postgres.binDir,
      "postgresql.listen": node.address("postgres"),
      ...osUser,
      "postgresql.on_stop": "stop",
      "postgresql.public_socket": "false",
      "postgresql.parameters.shared_buffers": "32MB",
      "router.read_write": node.address("readWrite"),
      "router.read_only": node.address("readOnly"),
      ...settingsOf(node),
    };
    await Deno.writeTextFile(node.configFile, formatConfigFile(applicableSettings(settings)));
  }
  for (const node of nodes) node.start();
}

/** Creates an error with the end of each node's log. The message comes last, so that it stays on the screen. */
export async function errorWithLogs(message: string, nodes: readonly LabNode[]): Promise<Error> {
  const tails: string[] = [];
  for (const node of nodes) {
    const heading = `node ${node.id} (${node.condition}):`;
    const log = await node.readLog();
    tails.push(heading, ...log.slice(-LOG_LINES));
  }
  return new Error(["The last log lines of each node:", ...tails, "", message].join("\n"));
}

/** Formats the time since a start, for the margin of a progress line. */
export function formatStopwatch(startedMs: number): string {
  return `${((performance.now() - startedMs) / 1000).toFixed(1).padStart(5)} s`;
}
