/**
 * `deno task bench containers`: the image's size, how soon the compose cluster takes writes, and what
 * `docker compose kill` of the primary costs. It needs what `deno task gate install` needs.
 *
 * @module
 */
import { writeAll } from "../../../base/mod.ts";
import { freePort } from "../../kits/base/ports.ts";
import {
  assertNoRowLost,
  buildTestImage,
  containerNamed,
  openDockerShell,
  podman,
  startRoutedLedger,
  TEST_IMAGE,
  untilContainersServe,
} from "../../kits/containers/mod.ts";
import type { Ledger } from "../../kits/postgres/mod.ts";

const ROUNDS = 9;
const SECRET = "only-for-this-benchmark";

function printSeconds(what: string, ms: number): Promise<void> {
  return writeAll(Deno.stdout, `${what}: ${(ms / 1000).toFixed(2)} s\n`);
}

async function measureGap(ledger: Ledger, fault: () => Promise<unknown>): Promise<number> {
  const first = ledger.rows().length;
  await ledger.untilAcknowledged(100);
  await fault();
  await ledger.untilAcknowledged(20);
  const times = ledger.rows().slice(first).filter(({ outcome }) => outcome === "acknowledged").map(({ endMs }) =>
    endMs
  );
  return Math.max(...times.map((ms, at) => ms - (times[at - 1] ?? ms)));
}

await buildTestImage();
const bytes = Number(await podman("image", "inspect", "--format={{.Size}}", TEST_IMAGE));
await writeAll(Deno.stdout, `image: ${Math.round(bytes / 1e6)} MB unpacked\n`);
const place = { host: "127.0.0.1", port: freePort(), password: SECRET };
await using shell = await openDockerShell({
  POSTGRES_PORT: String(place.port),
  PAGE_PORT: String(freePort()),
  POSTGRES_PASSWORD: SECRET,
  PGRAFT_SECRET: SECRET,
});
const nodes = [1, 2, 3].map((id) => containerNamed(`${shell.project}-pg${id}-1`));
const startMs = performance.now();
await shell.run("docker compose up -d");
await printSeconds("up to started containers", performance.now() - startMs);
// Podman 4.3's bridge borrows a container's MAC address. When that container dies, DNS is out of reach for 6 s.
await shell.run(`bridge=$(docker network inspect -f {{.NetworkInterface}} ${shell.project}_default)
  ip link set $bridge address $(cat /sys/class/net/$bridge/address)`);
await using ledger = await startRoutedLedger([place]);
await ledger.untilAcknowledged(1);
await printSeconds("up to the first row", performance.now() - startMs);
for (let round = 1; round <= ROUNDS; round++) {
  const primary = `pg${nodes.indexOf(await untilContainersServe(nodes)) + 1}`;
  const gapMs = await measureGap(ledger, () => shell.run(`docker compose kill ${primary}`));
  if (round === 1) {
    await printSeconds("up to the first failover", performance.now() - startMs);
  }
  await printSeconds(`without writes after ${primary} was killed`, gapMs);
  await shell.run(`docker compose start ${primary}`);
}
await assertNoRowLost(ledger, place);
const primary = await untilContainersServe(nodes);
await writeAll(Deno.stdout, `${await primary.exec("pgraft", "ctl", "history")}\n`);
const stopMs = performance.now();
await podman("stop", primary.name);
await printSeconds("SIGTERM to the primary's exit", performance.now() - stopMs);
