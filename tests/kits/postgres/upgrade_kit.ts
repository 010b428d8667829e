import { assertEquals } from "@std/assert";
import { dataMajor, findBinaries } from "../../../pg/instance/mod.ts";
import type { UpgradeJson } from "../../../server/upgrade/schemas.ts";
import { docBlock } from "../docs/mod.ts";
import { until } from "../nodes/mod.ts";
import type { PgCluster } from "./cluster.ts";
import { makeInstallation } from "./installation.ts";
import type { PgNode } from "./node.ts";
import { runClient } from "./router_kit.ts";

/** A full build of a major version after the installed one. `.ci/install --gate` gets one. */
const NEW_FROM = Deno.env.get("TEST_NEW_BIN_DIR");
export const LACKS_NEW = NEW_FROM ? "" : " (lacks a newer PostgreSQL with pg_upgrade in TEST_NEW_BIN_DIR)";
export const OLD = await findBinaries(
  await privateCopyOf((await findBinaries(Deno.env.get("TEST_OLD_BIN_DIR") ?? null)).dir),
);
export const NEW = NEW_FROM ? await findBinaries(await privateCopyOf(NEW_FROM)) : OLD;
export const UPGRADE_WAIT_MS = 180_000;

/** Returns the bin directory of a private installation with the extension's files. */
async function privateCopyOf(from: string): Promise<string> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-installation-" });
  addEventListener("unload", () => Deno.removeSync(directory, { recursive: true }));
  await Deno.chmod(directory, 0o755);
  return await makeInstallation(directory, { from, extension: true });
}

/** Spelled out, because a check of the documentation searches the tests for each reference. */
const BLOCKS = {
  rehearse: "docs/operate/upgrades.md#rehearse",
  major: "docs/operate/upgrades.md#major",
  "keep-old": "docs/operate/upgrades.md#keep-old",
  status: "docs/operate/upgrades.md#status",
  rollback: "docs/operate/upgrades.md#rollback",
  finish: "docs/operate/upgrades.md#finish",
};

/** A block of the guide, with the new programs of this machine. */
export function upgradeBlock(name: keyof typeof BLOCKS): string {
  const namesVersion = docBlock(BLOCKS[name]).includes("--to 18");
  return docBlock(BLOCKS[name], namesVersion ? { "--to 18": `--to ${NEW.dir}` } : {});
}

export function untilUpgrade(
  node: PgNode,
  what: string,
  holds: (upgrade: UpgradeJson) => boolean,
): Promise<UpgradeJson> {
  return until(async () => {
    const { upgrade } = await node.agent.client.read<{ upgrade: UpgradeJson | null }>("/v1/upgrade");
    return upgrade && holds(upgrade) ? upgrade : null;
  }, { what, timeoutMs: UPGRADE_WAIT_MS });
}

/** The statements that make one of each kind of thing whose files an upgrade must bring along. */
export const CONTENT = [
  "create extension amcheck; create extension hstore",
  "create table plain (id serial primary key, note text, tags hstore)",
  "insert into plain (note, tags) select (select string_agg(md5(n || '.' || m), '') from generate_series(1, n % 200) m), hstore('n', n::text) from generate_series(1, 2000) n",
  "create index on plain using gin (tags); delete from plain where id % 7 = 0",
  "create table parted (id int primary key) partition by hash (id)",
  "create table part0 partition of parted for values with (modulus 2, remainder 0)",
  "create table part1 partition of parted for values with (modulus 2, remainder 1)",
  "insert into parted select generate_series(1, 20000)",
  "create materialized view seen as select id from plain",
  "create unlogged table scratch (id int primary key); insert into scratch select generate_series(1, 100)",
  "select lo_from_bytea(0, convert_to(repeat(md5(n::text), 500), 'utf8')) from generate_series(1, 20) n",
  "vacuum",
];

const SUMS = `select ${
  ["plain", "parted", "seen", "pg_largeobject"].map((table) =>
    `(select md5(string_agg(t::text, '' order by t::text)) from ${table} t)`
  ).join(" || ")
} || (select last_value >= 2000 from plain_id_seq)`;

export async function sumsOf(node: PgNode): Promise<string> {
  return String((await until(() => node.query(SUMS), { what: `node ${node.id} answers` })).rows[0]?.[0]);
}

/** Checks that every member runs these programs, and has these sums and sound tables and indexes. */
export async function assertVersionAndChecksums(cluster: PgCluster, major: number, sums: string): Promise<void> {
  await cluster.settled(UPGRADE_WAIT_MS);
  for (const node of cluster.nodes) {
    assertEquals(await sumsOf(node), sums);
    assertEquals(await dataMajor(node.dataDir), major);
    const place = ["-h", "127.0.0.1", "-p", String(node.port), "-U", "postgres", "--exclude-table=scratch"];
    await runClient("pg_amcheck", [...place, "--heapallindexed", "postgres"]);
  }
}
