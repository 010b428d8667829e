import { join } from "node:path";
import { allocatePorts } from "../../kits/base/ports.ts";
import { type ManagedProcess, startProcess, until } from "../../kits/nodes/mod.ts";

/** Three members of etcd. */
export interface EtcdCluster extends AsyncDisposable {
  readonly pids: readonly number[];
  /** The members' client addresses. */
  readonly hosts: readonly string[];
  /** Returns the client address of the leader or of the first follower. */
  api(role: "leader" | "follower"): Promise<string>;
}

const HOST = "127.0.0.1";
const SIZE = 3;
const ASK_TIMEOUT_MS = 1000;

interface Member {
  readonly name: string;
  readonly api: string;
  readonly peer: string;
  readonly process: ManagedProcess;
}

/**
 * Starts three nodes of etcd with its defaults and waits until they have a leader.
 *
 * @param directory The parent of the data directories. The caller removes it.
 * @returns The nodes.
 * @throws {Error} When no leader is elected.
 */
export async function startEtcd(directory: string): Promise<EtcdCluster> {
  const members = startMembers(directory);
  const subject: EtcdCluster = {
    pids: members.map(({ process }) => process.pid),
    hosts: members.map(({ api }) => api),
    api: (role) => until(() => findRole(members, role), { what: `etcd has a ${role}` }),
    [Symbol.asyncDispose]: async () => {
      await Promise.all(members.map(({ process }) => process.kill()));
    },
  };
  try {
    await subject.api("leader");
    return subject;
  } catch (error) {
    const output = members.map(({ process }) => process.output()).join("\n");
    await subject[Symbol.asyncDispose]();
    throw new Error(`etcd did not start\n${output}`, { cause: error });
  }
}

function startMembers(directory: string): Member[] {
  const ports = allocatePorts(2 * SIZE);
  const places = Array.from(
    { length: SIZE },
    (_, at) => ({ name: `etcd${at + 1}`, api: `${HOST}:${ports[2 * at]}`, peer: `${HOST}:${ports[2 * at + 1]}` }),
  );
  const initial = places.map(({ name, peer }) => `${name}=http://${peer}`);
  return places.map((place) => ({
    ...place,
    process: startProcess({
      name: place.name,
      command: "etcd",
      args: [
        `--name=${place.name}`,
        `--data-dir=${join(directory, place.name)}`,
        `--listen-client-urls=http://${place.api}`,
        `--advertise-client-urls=http://${place.api}`,
        `--listen-peer-urls=http://${place.peer}`,
        `--initial-advertise-peer-urls=http://${place.peer}`,
        `--initial-cluster=${initial.join(",")}`,
        "--logger=zap",
        "--log-level=error",
      ],
    }),
  }));
}

async function findRole(members: readonly Member[], role: "leader" | "follower"): Promise<string | null> {
  const leading = await Promise.all(members.map(({ api }) => isLeader(api)));
  if (!leading.includes(true)) return null;
  return members[leading.indexOf(role === "leader")]?.api ?? null;
}

async function isLeader(api: string): Promise<boolean> {
  const response = await fetch(`http://${api}/v3/maintenance/status`, {
    method: "POST",
    body: "{}",
    signal: AbortSignal.timeout(ASK_TIMEOUT_MS),
  });
  const { header, leader } = await response.json();
  return header.member_id === leader;
}
