/**
 * Enumerates the network's faults: every port that one host opens to another, according to the quick start's table.
 *
 * @module
 */

export const VOTERS = ["primary", "standby", "other-standby"] as const;
export const NODES = [...VOTERS, "replica"] as const;
/** Each of them runs a router. */
export const ROLES = [...NODES, "application"] as const;

/** What a host is when a case begins. */
export type Role = typeof ROLES[number];
export type NodeRole = typeof NODES[number];
export type Port = "postgres" | "raft" | "api";

/** The hosts to which each port of a node is open. The application has its own router, and needs no other. */
const CLIENTS: Readonly<Record<Port, readonly Role[]>> = { postgres: ROLES, raft: NODES, api: ROLES };

export interface Fault {
  readonly port: Port;
  /** The host that opens the connections. A host's connections to itself are never blocked. */
  readonly from: Role | "everyone";
  /** The host whose port is blocked. */
  readonly to: NodeRole | "every-node";
  /** Whether only the first packet of a connection is dropped, or all packets in both directions. */
  readonly drops: "new" | "all";
  /** The Raft leader when the fault begins. */
  readonly leader: "primary" | "other-standby";
}

/** As in `raft/standby-to-primary/all/leader-on-primary`. */
export function nameOf({ port, from, to, drops, leader }: Fault): string {
  const name = `${port}/${from}-to-${to}/${drops}`;
  return port === "raft" ? `${name}/leader-on-${leader}` : name;
}

/** Whether the fault keeps one host from opening a connection to a port of another. */
export function blocks(fault: Fault, from: Role, to: NodeRole, port: Port): boolean {
  if (port !== fault.port || from === to || !CLIENTS[port].includes(from)) return false;
  return (fault.from === "everyone" || fault.from === from) && (fault.to === "every-node" || fault.to === to);
}

/** The pairs of hosts that the fault separates. */
export function blockedLinks(fault: Fault): { readonly from: Role; readonly to: NodeRole }[] {
  const links = ROLES.flatMap((from) => NODES.map((to) => ({ from, to })));
  return links.filter(({ from, to }) => blocks(fault, from, to, fault.port));
}

/** Unless one of them is the leader, the standbys are interchangeable, so the other appears only beside the first. */
function isMirrorImage({ from, to, leader }: Fault): boolean {
  if (leader === "other-standby") return false;
  return to === "other-standby" || (from === "other-standby" && to !== "standby");
}

function linksTo(port: Port): Pick<Fault, "from" | "to">[] {
  const toOneNode = NODES.flatMap((to) => {
    const clients = [...CLIENTS[port].filter((from) => from !== to), "everyone" as const];
    return clients.map((from) => ({ from, to }));
  });
  return [...toOneNode, { from: "everyone", to: "every-node" }];
}

export function enumerateFaults(): Fault[] {
  const setups: Pick<Fault, "port" | "leader">[] = [
    { port: "postgres", leader: "primary" },
    { port: "raft", leader: "primary" },
    { port: "raft", leader: "other-standby" },
    { port: "api", leader: "primary" },
  ];
  const faults = setups.flatMap((setup) =>
    linksTo(setup.port).flatMap((link) => (["new", "all"] as const).map((drops) => ({ ...setup, ...link, drops })))
  );
  return faults.filter((fault) => !isMirrorImage(fault));
}
