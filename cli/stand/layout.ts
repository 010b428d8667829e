import { ipBytes, isBlockedPort, parseHostPort } from "../../base/mod.ts";

/** Node 1 has the address .10, as the first node of pg_leader's stand. The bridge has .1. */
export const HOST_OFFSET = 9;

import { StandRefusal } from "./system.ts";

/** Each node has its own address, so all use the same ports. */
export const STAND_PORTS = {
  raft: 7400,
  api: 8008,
  postgres: 5432,
  readWrite: 6432,
  readOnly: 6433,
};
const DEFAULT_NODES = 3;
const MAX_NODES = 9;
const READ_KEYS = ["N_NODES", "NETWORK", "IPv4_CLUSTER", "ENABLE_LOG"];

/** The size and addresses of a stand. */
export interface StandLayout {
  /** The first three bytes of all addresses. */
  readonly network: string;
  /** One for each node. */
  readonly raftPorts: readonly number[];
  readonly logLevel: "debug" | "info";
  /** The keys of the file that have no meaning here. */
  readonly ignored: readonly string[];
}

/**
 * Combines `--nodes` with the text of a pg_leader.config, which is read and never run.
 *
 * @throws {StandRefusal} If they contradict each other or themselves.
 */
export function parseStandLayout(
  nodes: number | null,
  text: string,
): StandLayout {
  const assignments = text.replaceAll("\\\n", "").matchAll(
    /^[ \t]*(?:export )?(\w+)=(?:"([^"]*)"|'([^']*)'|(\S*))/gm,
  );
  const values = new Map<string, string>();
  for (const [, key = "", ...forms] of assignments) {
    values.set(
      key,
      forms.join("").replaceAll(
        /\$\{?(\w+)\}?/g,
        (whole, name) => values.get(name) ?? whole,
      ),
    );
  }
  const network = values.get("NETWORK") ?? "192.168.10";
  if (ipBytes(`${network}.1`) === null || !/^(?:10|172|192)\./.test(network)) {
    throw new StandRefusal(
      `NETWORK is ${network}; give three bytes of a private network, such as 192.168.10`,
    );
  }
  const ports = values.get("IPv4_CLUSTER")?.split(",").map((one, at) =>
    raftPortOf(one.trim(), `${network}.${at + 1 + HOST_OFFSET}`)
  );
  const sizes = Object.entries({
    "--nodes": nodes,
    N_NODES: values.get("N_NODES"),
    IPv4_CLUSTER: ports?.length,
  }).filter(([, size]) => (size ?? null) !== null);
  const size = Number(sizes[0]?.[1] ?? DEFAULT_NODES);
  if (!Number.isInteger(size) || size < 1 || size > MAX_NODES) {
    throw new StandRefusal(`A stand has 1 to ${MAX_NODES} nodes`);
  }
  if (sizes.some(([, one]) => Number(one) !== size)) {
    throw new StandRefusal(
      `The numbers of nodes differ (${
        sizes.map((one) => one.join(": ")).join(", ")
      }); make them equal`,
    );
  }
  return {
    network,
    raftPorts: ports ?? Array(size).fill(STAND_PORTS.raft),
    logLevel: /^(?:1|true|on|yes)$/i.test(values.get("ENABLE_LOG") ?? "")
      ? "debug"
      : "info",
    ignored: [...values.keys()].filter((key) => !READ_KEYS.includes(key)),
  };
}

function raftPortOf(text: string, host: string): number {
  const address = parseHostPort(text);
  if (address?.host !== host) {
    throw new StandRefusal(
      `IPv4_CLUSTER has ${text} where NETWORK asks for ${host}:PORT; correct one of them`,
    );
  }
  const { port } = address;
  const isTaken = port !== STAND_PORTS.raft &&
    Object.values(STAND_PORTS).includes(port);
  if (isTaken || isBlockedPort(port)) {
    throw new StandRefusal(
      `A node can't use the port of ${text} in IPv4_CLUSTER; choose another`,
    );
  }
  return port;
}
