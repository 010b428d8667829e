/**
 * Sets up Patroni clusters on machines with systemd, for the tests of adoption.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import type { TestContainer } from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { runOnMachine as sh } from "./systemd_machines.ts";

/** How long a cluster may take to settle. */
export const SETTLE_LIMITS = { timeoutMs: 180_000, longestPauseMs: 1000 };

/** A way to set Patroni up. */
export interface PatroniLayout {
  readonly service: string;
  readonly file: string;
  /** Writes the file, from `$ADDRESS` and `$ETCD`. */
  readonly configure: string;
}

/** The same in both layouts. */
export const PATRONI_DATA_DIR = "/var/lib/postgresql/17/main";

/** Debian's own: PostgreSQL's files are in /etc, and it has TLS. Commits are synchronous. */
export const DEBIAN_LAYOUT: PatroniLayout = {
  service: "patroni@17-main",
  file: "/etc/patroni/17-main.yml",
  configure: String.raw`
printf 'etcd3:\n  host: %s\n' "$ETCD" >/etc/patroni/dcs.yml
pg_createconfig_patroni --hostip="$ADDRESS" --network=samenet 17 main
sed -i -e 's/loop_wait: 10/loop_wait: 2\n    synchronous_mode: true/' \
  -e 's/^      pg_hba:/&\n      - host all all samenet trust/' /etc/patroni/17-main.yml`,
};

/** PostgreSQL's files are in the data directory. It is asynchronous, archives WAL, and uses passwords. */
export const PLAIN_LAYOUT: PatroniLayout = {
  service: "patroni",
  file: "/etc/patroni/config.yml",
  configure: `
cat >/etc/patroni/config.yml <<END
scope: shop
name: db-$(hostname)
etcd3: {host: "$ETCD"}
restapi:
  listen: 0.0.0.0:8008
  connect_address: $ADDRESS:8008
  authentication: {username: admin, password: api-password}
bootstrap:
  dcs:
    loop_wait: 2
    ttl: 20
    retry_timeout: 9
    postgresql:
      parameters: {archive_mode: on, archive_command: /bin/true, max_connections: 150}
postgresql:
  listen: 127.0.0.1,$ADDRESS:5432
  connect_address: $ADDRESS:5432
  data_dir: ${PATRONI_DATA_DIR}
  bin_dir: /usr/lib/postgresql/17/bin
  basebackup: {checkpoint: fast}
  authentication:
    superuser: {username: postgres, password: super-password}
    replication: {username: replicator, password: replication-password}
  pg_hba:
  - local all all peer
  - host all all 127.0.0.1/32 scram-sha-256
  - host replication replicator samenet scram-sha-256
  - host all all samenet trust
END`,
};

/** `ssh-with-fault STEP COMMAND` is ssh, but runs the command before it passes that step on. */
const SSH_WITH_FAULT = String.raw`#!/bin/sh
request=$(cat)
case $request in *"\"step\":\"$1\""*) eval "$2" ;; esac
shift 2
printf %s "$request" | ssh "$@"`;

/** Installs pgraft, Patroni, etcd and SSH. */
export async function installBesidePatroni(machine: TestContainer): Promise<void> {
  await sh(machine, "systemctl mask etcd");
  await sh(machine, docBlock("docs/start/quick-start.md#install"));
  await sh(machine, "apt-get install -y patroni python3-etcd etcd-server");
  await installSshUser(machine);
}

/** Makes a user `admin` who has sudo and can log in to each copy of the machine. */
export async function installSshUser(machine: TestContainer): Promise<void> {
  // This machine shares the host's network, so no server may start on it.
  await sh(
    machine,
    `systemctl mask ssh ssh.socket
apt-get install -y openssh-server
useradd --create-home admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
echo 'StrictHostKeyChecking accept-new' >/etc/ssh/ssh_config.d/new.conf
sudo -iu admin sh -ec 'mkdir -p .ssh; ssh-keygen -t ed25519 -N "" -f .ssh/id_ed25519; cp .ssh/*.pub .ssh/authorized_keys'
cat >/usr/local/bin/ssh-with-fault <<'END'
${SSH_WITH_FAULT}
END
chmod +x /usr/local/bin/ssh-with-fault`,
  );
}

/** Runs a statement as the superuser, under either manager. */
export function queryOnMachine(machine: TestContainer, sql: string): Promise<string> {
  return machine.exec(..."runuser -u postgres -- /usr/lib/postgresql/17/bin/psql -Atc".split(" "), sql);
}

/** Waits until all other machines stream from one, and returns that one. */
export function untilOnePrimary(machines: readonly TestContainer[]): Promise<TestContainer> {
  const sql = "select count(*) from pg_stat_replication where state = 'streaming' and replay_lsn is not null";
  return until(async () => {
    const counts = await Promise.all(machines.map((machine) => queryOnMachine(machine, sql)));
    return machines[counts.indexOf(String(machines.length - 1))] ?? null;
  }, { what: "all standbys stream", ...SETTLE_LIMITS });
}

/** Starts etcd on the first machine and Patroni on all. Each member has the tag `clonefrom`. */
export async function startPatroniOn(
  machines: readonly TestContainer[],
  { configure, file, service }: PatroniLayout,
): Promise<void> {
  const first = present(machines[0], "a machine");
  const etcd = `${await first.address()}:2379`;
  await sh(
    first,
    `printf 'ETCD_%s_CLIENT_URLS=http://${etcd}\\n' LISTEN ADVERTISE >/etc/default/etcd
systemctl unmask etcd; systemctl enable --now etcd`,
  );
  await Promise.all(machines.map(async (machine) =>
    sh(
      machine,
      `ADDRESS=${await machine.address()} ETCD=${etcd}${configure}
echo 'tags: {clonefrom: true}' >>${file}
systemctl unmask ssh; systemctl enable --now ssh ${service}`,
    )
  ));
}
