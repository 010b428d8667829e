import { refuseContainer } from "./refusal.ts";

const RAFT_PORT = 7400;

/**
 * Derives a node's ID and addresses from the container's host name.
 *
 * @param hostname The container's host name.
 * @param nodes The value of PGRAFT_NODES: the founders' host names. Empty for a single node.
 * @returns The settings, by `section.key`.
 */
export function memberSettings(
  hostname: string,
  nodes: string,
): Record<string, string> {
  const hosts = nodes.split(/[\s,]+/).filter((host) => host !== "");
  const [first] = hosts;
  // The engine makes up a new host name for each container, so it is no name for the node.
  if (first === undefined) {
    return { "node.id": "1", "cluster.members": `1@${hostname}:${RAFT_PORT}` };
  }
  // A StatefulSet counts from 0, and IDs start at 1.
  const offset = hosts.some((host) => numberOf(host) === 0) ? 1 : 0;
  const name = shortName(hostname);
  const own = hosts.find((host) => shortName(host) === name);
  const all = own === undefined ? [...hosts, name] : hosts;
  refuseSameNumber(all);
  const identity = {
    "node.id": String(numberOf(name) + offset),
    "node.name": name,
  };
  if (own !== undefined) {
    const members = hosts.map((host) =>
      `${numberOf(host) + offset}@${host}:${RAFT_PORT}`
    );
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

function shortName(host: string): string {
  return host.replace(/\..*/, "");
}

function stemOf(host: string): string {
  return shortName(host).replace(/\d+$/, "");
}

function numberOf(host: string): number {
  const digits = /\D(\d+)$/.exec(shortName(host))?.[1];
  return digits === undefined
    ? refuseContainer(
      `The host name ${host} does not end in the node's number`,
      "hostname: pg1",
    )
    : Number(digits);
}

function refuseSameNumber(hosts: readonly string[]): void {
  for (const [number, same] of Map.groupBy(hosts, numberOf)) {
    if (same.length === 1) continue;
    refuseContainer(
      `The nodes ${same.join(" and ")} both have the number ${number}`,
      "PGRAFT_NODES: pg1,pg2,pg3",
    );
  }
}
