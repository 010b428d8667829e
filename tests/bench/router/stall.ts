/**
 * Measures how long a hostile client holds up a bystander, whose session shares the router's only thread.
 *
 * @module
 */
import { connect } from "node:net";
import { pause, systemClock } from "../../../base/mod.ts";
import { printText } from "../../kits/base/print.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { writersOf } from "../../kits/postgres/router_kit.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession } from "../../kits/postgres/session_kit.ts";
import { frontendMessage, startup } from "../../kits/postgres/wire.ts";
import { type FigureColumn, formatFigure, quantile, tableHead, tableRow } from "../measure/figures.ts";

/** Attacks the router of node 1 once. */
type Attack = (cluster: PgCluster) => Promise<unknown>;

const TIMEOUT_MS = 600_000;
const COLUMNS: readonly FigureColumn[] = [
  { title: "attack", width: 44, isText: true },
  { title: "times", width: 6 },
  { title: "answers", width: 8 },
  { title: "p50 ms", width: 7 },
  { title: "p99 ms", width: 7 },
  { title: "longest ms", width: 10 },
];
/** Texts of about a given size that are costly to search. */
const TEXTS: Readonly<Record<string, (bytes: number) => string>> = {
  "spaces": (bytes) => `reset all;${" ".repeat(bytes)}x`,
  "set_config(": (bytes) => "set_config(".repeat(bytes / 11),
  "set a.a.a": (bytes) => `set ${"a.".repeat(bytes / 2)}`,
  ";set a.b=1": (bytes) => ";set a.b=1".repeat(bytes / 10),
};

/** Sends a query right behind the startup packet, and waits for any answer. */
function beforeLogin(text: string): Attack {
  const packet = new Uint8Array([...startup("app", "postgres"), ...frontendMessage("Q", `${text}\0`)]);
  return (cluster) =>
    new Promise((resolve) => {
      const socket = connect(cluster.node(1).router.readWrite, "127.0.0.1", () => socket.write(packet));
      socket.on("data", () => socket.destroy()).on("error", resolve).on("close", resolve);
    });
}

/** PostgreSQL refuses the statement at its first word, so the time is the router's. */
function afterLogin(text: string): Attack {
  // Encoding it would hold up the bystander, which runs in this process.
  const packet = frontendMessage("Q", `refused;${text}\0`);
  return async (cluster) => {
    await using session = await openTestSession(cluster.node(1).router.readWrite);
    session.client.connection.stream.write(packet);
    await session.ended();
  };
}

/** After a change of style, the router looks at the constants of a prepared statement. */
function inDryRun(text: string): Attack {
  return async (cluster) => {
    await using session = await openTestSession(cluster.node(1).router.readWrite);
    await session.value({ name: "long", text });
    await session.value("set timezone = 'Asia/Tokyo'");
    await runCtl(cluster, "switchover --dry-run");
  };
}

function* attacks(): Generator<readonly [name: string, attack: Attack]> {
  const texts = Object.entries(TEXTS);
  yield ["none", () => pause(systemClock(), 100)];
  for (const [name, text] of texts) yield [`60 kB of "${name}" before the login`, beforeLogin(text(59_000))];
  for (const megabytes of [1, 16]) {
    for (const [name, text] of texts) yield [`${megabytes} MB of "${name}"`, afterLogin(text(megabytes * 1e6))];
  }
  yield ["a dry run", inDryRun("select 1")];
  yield ["a dry run with 1 MB prepared", inDryRun(`select case ${"when null then null ".repeat(50_000)} end`)];
}

async function measure(cluster: PgCluster, seconds: number): Promise<void> {
  using bystander = await connectPostgres({ address: writersOf(cluster.node(1)), user: "app" });
  printText(tableHead(COLUMNS));
  for (const [name, attack] of attacks()) {
    const endMs = performance.now() + seconds * 1000;
    const tookMs: number[] = [];
    let times = 0;
    let isOver = false;
    const repeat = async (): Promise<void> => {
      for (; performance.now() < endMs; times++) await attack(cluster);
    };
    const watch = async (): Promise<void> => {
      while (!isOver) {
        const beganMs = performance.now();
        await bystander.query("select 1", TIMEOUT_MS);
        tookMs.push(performance.now() - beganMs);
      }
    };
    await Promise.all([watch(), repeat().finally(() => isOver = true)]);
    const figures = [0.5, 0.99, 1].map((share) => formatFigure(quantile(tookMs, share), 1));
    printText(tableRow(COLUMNS, [name, `${times}`, `${tookMs.length}`, ...figures]));
  }
}

/** Repeats each attack for some seconds, and prints how long the bystander's `select 1` took meanwhile. */
export async function measureStalls(seconds: number, interrupted: Promise<never>): Promise<void> {
  await using cluster = await startPgCluster({
    areServices: true,
    hba: ["host all app 127.0.0.1/32 scram-sha-256"],
    flags: { ...LONG_TIMEOUT_FLAGS, "router-threads": "1" },
    parameters: { log_min_error_statement: "panic" },
  });
  await Promise.race([interrupted, measure(cluster, seconds)]);
}
