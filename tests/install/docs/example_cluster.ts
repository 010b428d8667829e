import type { DocMachine, DocNetwork } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";

/** The machines of nodes 1 to 3. */
export type ExampleMachines = readonly [DocMachine, DocMachine, DocMachine];

/** Copies a text file to the same path on another machine, for root and PostgreSQL's user. */
async function copyBetween(from: DocMachine, to: DocMachine, path: string): Promise<void> {
  const text = await from.run(`cat ${path}`);
  await to.run(`echo '${text}' | install -g postgres -m 640 /dev/stdin ${path}`);
}

/** Starts the cluster of the documentation's examples, at 10.0.0.1 to 10.0.0.3. */
export async function startExampleCluster({ add }: DocNetwork): Promise<ExampleMachines> {
  const machines = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")] as const;
  const [first] = machines;
  await first.run(docBlock("docs/operate/node-setup.md#secret"));
  for (const [index, machine] of machines.entries()) {
    if (index > 0) await copyBetween(first, machine, "/etc/pgraft/secret");
    await machine.run(`echo token-${"0123456789".repeat(4)} | install -g postgres -m 640 /dev/stdin /etc/pgraft/token
cat > /etc/pgraft/pgraft.conf <<EOF
[node]
id = ${index + 1}
[cluster]
members = 1@10.0.0.1:7400, 2@10.0.0.2:7400, 3@10.0.0.3:7400
[postgresql.hba]
network = host all postgres 10.0.0.0/8 trust
loopback = host all postgres 127.0.0.1/32 trust
[api]
listen = 0.0.0.0:8008
token_file = /etc/pgraft/token
EOF
systemctl enable --now pgraft`);
  }
  await untilFaultTolerant(machines);
  return machines;
}

/** Returns the command that runs a statement on the primary, through the local router. */
export function routedSql(sql: string): string {
  return `psql -h 127.0.0.1 -p 7432 -Atc "${sql}"`;
}

/** Waits until these machines are a primary and its synchronous standbys, and any one may fail. */
export async function untilFaultTolerant(machines: readonly DocMachine[]): Promise<void> {
  const count = routedSql(
    "select count(*) from pg_stat_replication where state = 'streaming' and sync_state = 'quorum'",
  );
  const curl = "curl -sS --fail-with-body --unix-socket /var/lib/pgraft/api.sock";
  for (const machine of machines) {
    await machine.retry(`${curl} localhost/readyz
      test $(${count}) = ${machines.length - 1}
      ${curl} localhost/v1/restart`);
  }
}

/** Switches over to a machine's node, unless it is the primary already. */
export async function makePrimaryOf(machine: DocMachine, id: number): Promise<void> {
  await machine.retry(`curl -fs 127.0.0.1:8008/primary || pgraft ctl switchover --yes ${id}`);
}
