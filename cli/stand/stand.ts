import { join } from "node:path";
import {
  messageOf,
  type OsAccount,
  pollUntil,
  systemClock,
} from "../../base/mod.ts";
import type { ClusterJson } from "../../server/ha/schemas.ts";
import { chownToAccount } from "../../server/platform/os/root_files.ts";
import { collectLogTails } from "../demo/cluster.ts";
import {
  createDemoDirectory,
  findDemoPrograms,
  removeStaleDemos,
} from "../demo/session.ts";
import {
  type DemoConnection,
  type DemoTarget,
  openDemoConnection,
} from "../demo/writer.ts";
import {
  STAND_TABLE,
  type StandClients,
  startStandClients,
} from "./clients.ts";
import {
  createStandMachine,
  fetchMachineView,
  removeStandDirectory,
  type StandMachine,
} from "./machine.ts";
import { type StandNetwork, startStandNetwork } from "./network.ts";
import { STAND_PORTS, type StandLayout } from "./system.ts";

const DIRECTORY_PREFIX = "pgraft-stand-";
/** Generous for a slow machine, and shorter than the patience of the clients. */
export const EXPECT_TIMEOUT_MS = 75_000;
const POLL_MS = 200;

/** Options of {@linkcode startStand}. */
export interface StandOptions {
  readonly layout: StandLayout;
  /** PostgreSQL's major version; null for the newest installed. */
  readonly major: number | null;
  /** The command line of pgraft. */
  readonly program: readonly string[];
  /** Whether the nodes archive to a directory that no fault reaches. */
  readonly hasBackups?: boolean;
  /** Prints a line. */
  readonly say: (line: string) => Promise<void>;
  /** Ends all waiting. */
  readonly signal: AbortSignal;
  /** Called for each row that is acknowledged through a router. */
  readonly onAcknowledged?: () => void;
}

/** A running stand. Disposal removes all of it. */
export interface Stand extends StandOptions, AsyncDisposable {
  readonly root: string;
  readonly machines: readonly StandMachine[];
  readonly network: StandNetwork;
  readonly clients: StandClients;
  /** The busy loops that starve the processors. */
  readonly hogs: Deno.ChildProcess[];
  /** The view to which words such as `primary` refer. */
  roles: ClusterJson;
}

type Machines = Pick<Stand, "machines" | "signal">;

/** The view of a node that knows the newest leader; null if none knows one. */
export async function fetchLeadingView(
  { machines }: Machines,
): Promise<ClusterJson | null> {
  const views = await Promise.all(machines.map(fetchMachineView));
  return views.filter((view, at) => view?.leader_id === at + 1).sort((a, b) =>
    (b?.term ?? 0) - (a?.term ?? 0)
  )[0] ?? null;
}

/** Waits until `look` returns something. An error of it counts as "not yet". */
export async function expectOnStand<T>(
  { signal }: Pick<Stand, "signal">,
  what: string,
  look: () => T | null | Promise<T | null>,
  timeoutMs = EXPECT_TIMEOUT_MS,
): Promise<T> {
  let last = "";
  const found = await pollUntil(() =>
    Promise.try(look).catch((error) => {
      last = `: ${messageOf(error)}`;
      return null;
    }), {
    clock: systemClock(),
    timeoutMs,
    everyMs: POLL_MS,
    signal,
  });
  signal.throwIfAborted();
  if (found !== null) return found;
  throw new Error(
    `Waited ${timeoutMs / 1000} s in vain until ${what}${last}`,
  );
}

/** Waits until every node votes and serves, and the sync rule names all standbys. */
export function expectHealthyStand(
  stand: Machines,
  timeoutMs?: number,
): Promise<ClusterJson> {
  const size = stand.machines.length;
  return expectOnStand(stand, "the cluster is healthy", async () => {
    const view = await fetchLeadingView(stand);
    if (!view?.primary || !view.sync) {
      throw new Error(view?.service?.text ?? "There is no leader");
    }
    const { members, sync } = view;
    const ailing = members.find((one) =>
      one.raft === "learner" || one.order?.state === "under way" ||
      one.trouble || !(one.open || one.state === "streaming")
    );
    if (ailing) {
      throw new Error(
        `${ailing.name} is ${ailing.state}; ${ailing.trouble ?? ailing.raft}`,
      );
    }
    const isGuarded = sync.mode === "off"
      ? sync.required === 0
      : sync.standbys.length === size - 1 &&
        sync.required === Math.floor(size / 2);
    return members.length === size && isGuarded ? view : null;
  }, timeoutMs);
}

function targetOf({ host }: StandMachine, port: number): DemoTarget {
  return { host, port, user: "postgres", password: "" };
}

/** Lends a session with a machine's PostgreSQL. */
export async function withMachineSession<T>(
  machine: StandMachine,
  use: (session: DemoConnection) => Promise<T>,
  port = STAND_PORTS.postgres,
): Promise<T> {
  const session = openDemoConnection(targetOf(machine, port));
  try {
    return await use(session);
  } finally {
    session.close();
  }
}

/** Sets the number of busy loops. Each ends by itself if the stand is killed. */
export async function setHogs(
  { hogs }: Pick<Stand, "hogs">,
  count: number,
): Promise<void> {
  for (const hog of hogs.splice(count)) await hog[Symbol.asyncDispose]();
  while (hogs.length < count) {
    hogs.push(
      new Deno.Command("sh", {
        args: ["-c", "while kill -0 $PPID; do :; done"],
        stdin: "null",
        stderr: "null",
        detached: true,
      }).spawn(),
    );
  }
}

async function formCluster(
  { machines, signal }: Machines,
): Promise<ClusterJson> {
  for (const { node } of machines) node.start();
  // All standbys clone at once, onto one real disk.
  const roles = await expectHealthyStand(
    { machines, signal },
    machines.length * EXPECT_TIMEOUT_MS,
  ).catch(
    async (error) => {
      throw new Error(
        `${messageOf(error)}. The nodes logged\n${await collectLogTails(
          machines.map(({ node }) => node),
        )}`,
      );
    },
  );
  await expectOnStand(
    { signal },
    "the clients have a table",
    () =>
      Promise.any(machines.map((one) =>
        withMachineSession(
          one,
          (session) => session.run(STAND_TABLE, [], EXPECT_TIMEOUT_MS),
        )
      )),
  );
  return roles;
}

/** Starts a cluster with its clients, and waits until it is healthy. The process must have a private network. */
export async function startStand(options: StandOptions): Promise<Stand> {
  const { layout, say, signal, program, onAcknowledged = () => {} } = options;
  await using stack = new AsyncDisposableStack();
  const root = stack.adopt(
    await createDemoDirectory(DIRECTORY_PREFIX),
    removeStandDirectory,
  );
  for (
    const swept of await removeStaleDemos(
      root,
      DIRECTORY_PREFIX,
      removeStandDirectory,
    )
  ) await say(`Cleared away ${swept}, left by a stand that was killed`);
  const { programs: postgres, words } = await findDemoPrograms(root, options);
  const ids = layout.raftPorts.map((_, at) => at + 1);
  await say(`Starting ${ids.length} nodes with ${words}, in ${root}`);
  const network = stack.use(await startStandNetwork(ids, layout.network));
  const shared = await makeSharedFiles(root, postgres.account);
  const backups = options.hasBackups ? shared : null;
  const machines: StandMachine[] = [];
  for (const id of ids) {
    machines.push(
      stack.adopt(
        await createStandMachine(
          { root, layout, network, postgres, program, backups },
          id,
        ),
        endMachine,
      ),
    );
  }
  const roles = await formCluster({ machines, signal });
  const clients = stack.use(startStandClients(
    machines.flatMap((one) => [
      {
        id: one.id,
        via: "router",
        target: targetOf(one, STAND_PORTS.readWrite),
      },
      {
        id: one.id,
        via: "direct",
        target: targetOf(one, STAND_PORTS.postgres),
      },
    ]),
    onAcknowledged,
  ));
  const hogs: Deno.ChildProcess[] = [];
  stack.defer(() => setHogs({ hogs }, 0));
  const ending = stack.move();
  return {
    ...options,
    root,
    machines,
    network,
    clients,
    hogs,
    roles,
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}

/** Makes the cluster's secret, and returns a directory for its backups. */
async function makeSharedFiles(
  root: string,
  account: OsAccount | null,
): Promise<string> {
  const [secret, backups] = [join(root, "secret"), join(root, "backups")];
  await Deno.writeTextFile(secret, crypto.randomUUID() + crypto.randomUUID(), {
    mode: 0o600,
  });
  await Deno.mkdir(backups, { mode: 0o700 });
  if (account) {
    [secret, backups].forEach((path) => chownToAccount(path, account));
  }
  return backups;
}

async function endMachine({ node, disk }: StandMachine): Promise<void> {
  if (disk.state() !== "fail") await disk.set("ok");
  await node.kill();
}
