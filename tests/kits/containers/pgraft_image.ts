import { assertEquals } from "@std/assert";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { docBlock } from "../docs/mod.ts";
import { until } from "../nodes/mod.ts";
import { connectPostgres, type Ledger, LEDGER_TABLE, startLedger, type WireAddress } from "../postgres/mod.ts";
import { runTool } from "../programs.ts";
import { REPOSITORY_ROOT } from "../repository.ts";
import { ensureBaseImage } from "./base_image.ts";
import type { TestContainer } from "./engine.ts";

/** The tag of the image that the tests build. Two checkouts on one machine need two. */
export const TEST_IMAGE = Deno.env.get("TEST_IMAGE") ?? "localhost/pgraft-test:17";
/** Containers start slowly on a busy machine. */
const CLUSTER_TIMEOUT_MS = 90_000;

/** Builds the image with a documented command, from the stand-in base. */
export async function buildTestImage(block = "docs/start/docker.md#build", tag = TEST_IMAGE): Promise<void> {
  const base = await ensureBaseImage();
  const script = docBlock(block, {
    "docker build": `podman build --network host --build-arg BASE=${base}`,
    "pgraft:17": tag,
  });
  await runTool(["bash", "-ec", script], { cwd: REPOSITORY_ROOT, env: { TMPDIR: "/tmp" } });
}

/** Waits for a condition. A timeout shows the containers' logs. */
export async function untilInContainers<T>(
  containers: readonly TestContainer[],
  what: string,
  look: () => Promise<T | null>,
): Promise<T> {
  try {
    return await until(look, { what, timeoutMs: CLUSTER_TIMEOUT_MS });
  } catch (cause) {
    const logs = await Promise.all(containers.map((one) => one.logs()));
    throw new Error(logs.map((log) => log.slice(-6000)).join("\n---\n"), { cause });
  }
}

/**
 * Waits until each container passes the image's health check and counts in the sync rule.
 *
 * @param containers All members, in the order of their IDs.
 * @returns The primary's container.
 */
export async function untilContainersServe(containers: readonly TestContainer[]): Promise<TestContainer> {
  for (const { name, isHealthy } of containers) {
    await untilInContainers(containers, `${name} is healthy`, async () => await isHealthy() || null);
  }
  return await untilInContainers(containers, "all members count", async () => {
    const text = await containers[0]?.exec("pgraft-check", "/v1/cluster");
    const { primary, sync, members }: ClusterJson = JSON.parse(text ?? "");
    const voters = members.filter(({ raft }) => raft !== "learner");
    const isWhole = voters.length === containers.length && sync?.standbys.length === containers.length - 1;
    return isWhole && primary ? containers[primary.id - 1] ?? null : null;
  });
}

/** Runs a statement that may be repeated, until it succeeds, and returns the first column. */
export function queryWhenOpen(address: WireAddress, sql: string): Promise<(string | null)[]> {
  return until(async () => {
    using connection = await connectPostgres({ address });
    return (await connection.query(sql)).rows.map(([value = null]) => value);
  }, { what: sql, timeoutMs: CLUSTER_TIMEOUT_MS });
}

/** Creates the ledger's table and starts a client that writes through routers. The list may change meanwhile. */
export async function startRoutedLedger(hosts: readonly WireAddress[]): Promise<Ledger> {
  for (const address of hosts) {
    await queryWhenOpen(address, `create table if not exists ${LEDGER_TABLE} (writer int, number int)`);
  }
  return startLedger({ hosts, writers: 1, everyMs: 10, connectMs: 5000 });
}

/** Asserts that the client still writes, and that every acknowledged row is there. */
export async function assertNoRowLost(ledger: Ledger, address: WireAddress): Promise<void> {
  await ledger.untilAcknowledged(5);
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
  const present = new Set(await queryWhenOpen(address, `select number from ${LEDGER_TABLE}`));
  assertEquals(acknowledged.filter(({ number }) => !present.has(String(number))), []);
}
