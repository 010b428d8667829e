/**
 * Follows the quick start and the guides to node setup, certificates and maintenance on clusters that
 * `pgraft init` creates. Machine `one` is at 10.0.0.1, and so on. Each `commitRow()` checks that the cluster works.
 * The blocks that need apt or the real systemd are in tests/install/debian_test.ts.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { joinTokensIn } from "../../kits/nodes/init_kit.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";

type Machines = readonly [DocMachine, ...DocMachine[]];

const ignore = !canMakeNetworks();
const CURL = "curl -sS --fail-with-body --unix-socket /var/lib/pgraft/api.sock";
const START = "systemctl enable --now pgraft";
const PSQL = "PGPASSWORD=app psql -h 127.0.0.1 -p 7432 -U app -XAt";

/** Waits until these machines are a primary and its synchronous standbys, and any one may fail. */
async function untilFaultTolerant(machines: Machines): Promise<void> {
  for (const machine of machines) {
    await machine.retry(`${CURL} localhost/readyz
      test $(${PSQL} -c 'show synchronous_standby_names' | grep -o 'pgraft_[0-9]' | wc -l) = ${machines.length - 1}
      ${CURL} localhost/v1/restart`);
  }
}

/** Commits row number `n`, and waits until every machine has it and all earlier rows. */
async function commitRow(machines: Machines, n: number): Promise<void> {
  await untilFaultTolerant(machines);
  await machines[0].retry(`${PSQL} -c 'create table if not exists t (n int); insert into t values (${n})'`);
  for (const machine of machines) {
    await machine.retry(`test $(${PSQL} -p 5432 -c 'select count(distinct n) from t') = ${n}`);
  }
}

async function makePrimary(machine: DocMachine, name: string): Promise<void> {
  await machine.retry(`${CURL} localhost/primary || pgraft ctl switchover --yes ${name}`);
}

async function newToken(node: DocMachine, block = docBlock("docs/operate/maintenance.md#token")): Promise<string> {
  return joinTokensIn(await node.retry(block)).join();
}

/** Waits until a node sees node `id` as down, and the cluster accepts writes. */
async function untilSeenAsDown(node: DocMachine, id: number): Promise<void> {
  await node.retry(`${PSQL} -c 'update t set n = n'
    ${CURL} localhost/v1/nodes | tr '{' '\\n' | grep '"id":${id},' | grep '"active":false'`);
}

/** Sets up `machine` as the replacement of the node `name`, with a token from `node`. */
async function replace(node: DocMachine, machine: DocMachine, name: string): Promise<string> {
  return await machine.run(
    docBlock("docs/runbooks/replace-node.md#replace", { TOKEN: await newToken(node), node2: name }),
  );
}

/** Creates the guides' cluster, and commits row 1. The script `first` sets up and starts the first node. */
async function bootstrapCluster(
  { add }: DocNetwork,
  first: string,
  join: (token: string) => string,
): Promise<readonly [DocMachine, DocMachine, DocMachine]> {
  const machines = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")] as const;
  const [one, ...others] = machines;
  for (const machine of machines) await machine.run("echo 10.0.0.1 pg1.example.com db.example.com >> /etc/hosts");

  const tokens = joinTokensIn(await one.run(first));
  for (const [index, machine] of others.entries()) await machine.run(join(tokens[index] ?? ""));

  assertMatch(await one.retry(docBlock("docs/start/quick-start.md#login")), /^ app$/m);
  await one.retry(
    `PGPASSWORD=$(cat /etc/pgraft/first_user.password) psql -h 127.0.0.1 -p 7432 -U app -c "alter role app password 'app'"`,
  );
  await commitRow(machines, 1);
  return machines;
}

/** Runs a step, and aborts the test if it fails. */
async function step(t: Deno.TestContext, name: string, run: () => Promise<void>): Promise<void> {
  if (!await t.step(name, run)) throw new Error(`Not tried: what follows "${name}"`);
}

Deno.test(
  `a cluster grows, shrinks and has machines replaced (${MACHINES_NEED})`,
  { ignore },
  (t) =>
    withMachines(async (network) => {
      const join = (TOKEN: string): string => docBlock("docs/start/quick-start.md#join", { TOKEN });
      const [one, two, three] = await bootstrapCluster(network, docBlock("docs/start/quick-start.md#first"), join);
      const four = await network.add("10.0.0.4");
      const five = await network.add("10.0.0.5");
      const late = await network.add("10.0.0.6");

      await step(t, "a node joins", async () => {
        await four.run(docBlock("docs/operate/maintenance.md#grow", { TOKEN: await newToken(two) }));
        await commitRow([one, two, three, four], 2);
        await four.run(docBlock("docs/operate/maintenance.md#look"));
      });

      const token = await newToken(one, docBlock("docs/operate/node-setup.md#token"));
      /** Expects `init --replace FLAGS` to fail, and returns its output. */
      const refusal = (machine: DocMachine, flags: string): Promise<string> =>
        machine.run(`if pgraft init --join ${token} --replace ${flags}; then exit 1; fi`);

      await step(t, "invalid replacements are refused, and change nothing", async () => {
        await makePrimary(two, "node2");
        await untilFaultTolerant([one, two, three, four]);

        assertMatch(await refusal(five, "node2"), /node ?2 is the primary/i);
        assertMatch(await refusal(five, "node3"), /node ?3 is running/i);
        assertMatch(await refusal(five, "nod3"), /did you mean node3/);
        assertMatch(await refusal(three, "node2"), /belongs to node3/);
        assertMatch(await refusal(three, "node3"), /node3 is still listening/);
        assertEquals(await five.run("ls /etc/pgraft"), "");
      });

      await step(
        t,
        "a new machine replaces the dead primary, and the number of synchronous standbys never drops",
        async () => {
          await one.run("pgraft ctl node tags node2 failover_priority=7");
          await two[Symbol.asyncDispose]();
          await untilSeenAsDown(one, 2);
          assertMatch(await refusal(five, "node2 --postgresql-managed false"), /is a database node/);

          // This machine is set up as a replacement too, but starts only in the next step.
          await late.run(`pgraft init --join ${token} --replace node2`);

          // Record synchronous_standby_names throughout the replacement.
          await one.run(
            `while [ ! -e done ]; do ${PSQL} -c 'show synchronous_standby_names' || true; sleep 0.1; done > rules 2>&1 &`,
          );
          await replace(one, five, "node2");
          await commitRow([one, five, three, four], 3);

          assertEquals(await one.run("touch done; grep -o '^ANY [0-9]' rules | sort -u"), "ANY 2");
          assertMatch(await one.run("pgraft ctl node tags node2"), /failover_priority\W+7/);
        },
      );

      await step(t, "the later of two replacements never displaces the first", async () => {
        await late.run("systemctl start pgraft");
        await late.retry("pgraft ctl status 2>&1 | grep 'the cluster secrets do not match'");
        await late.run("systemctl stop pgraft");
      });

      await step(t, "a node is removed and wiped, and rejoins under its name", async () => {
        await makePrimary(three, "node3");
        await untilFaultTolerant([one, five, three, four]);

        await one.run(docBlock("docs/operate/maintenance.md#remove"));
        await four.retry("test -e /var/lib/pgraft/removed.json");
        assertMatch(await four.run("pgraft ctl status || true"), /^This node was removed(?![^]*pgraft recover)/);
        await four.run(`${docBlock("docs/operate/maintenance.md#wipe")}test ! -e /var/lib/pgraft/pg/PG_VERSION`);
        await commitRow([one, five, three], 4);

        await replace(one, four, "node4");
        await commitRow([one, five, three, four], 5);
      });

      await step(t, "the first node loses its disk, and is replaced on its own machine", async () => {
        await one.run("systemctl stop pgraft; rm -r /var/lib/pgraft");
        await untilSeenAsDown(three, 1);

        assertMatch(await replace(three, one, "node1"), /previous configuration was moved/);
        await commitRow([one, five, three, four], 6);
        await one.run("test -s /etc/pgraft/first_user.password");
      });
    }),
);

Deno.test(
  `a cluster is patched, stopped and moved (${MACHINES_NEED})`,
  { ignore },
  (t) =>
    withMachines(async (network) => {
      const first = docBlock("docs/start/quick-start.md#first", {
        "sudo pgraft init --address 10.0.0.1\n": docBlock("docs/operate/certificates.md#names"),
      });
      const machines = await bootstrapCluster(network, first, (TOKEN) =>
        docBlock("docs/start/quick-start.md#join", { TOKEN }));
      const [one, two, three] = machines;

      await step(t, "a joined node's certificate has the additional name and its host name", async () => {
        for (const host of ["db.example.com", "$(hostname)"]) {
          await three.run(
            `${PSQL} "host=${host} hostaddr=10.0.0.3 sslmode=verify-full sslrootcert=/etc/pgraft/ca.crt" -c select`,
          );
        }
      });

      await step(t, "a session survives the reboot of the primary", async () => {
        await makePrimary(two, "node2");
        await two.retry(docBlock("docs/start/quick-start.md#row"));
        await untilFaultTolerant(machines);
        await two.run(docBlock("docs/operate/maintenance.md#may-stop"));

        // Open a session through another node's router. It sends its second statement once the file `go` exists.
        await three.run(`{ echo 'select 1;'; until [ -e go ]; do sleep 0.1; done; echo "select 'lived';"; } |
        { ${PSQL} -v ON_ERROR_STOP=1 || true; echo ended; } > session 2>&1 &`);
        await three.retry("grep -x 1 session");

        await two.run(docBlock("docs/start/quick-start.md#stop"));
        assertEquals(await three.retry("touch go; grep -q ended session; cat session"), "1\nlived\nended");

        await two.run(START);
        assertMatch(await one.run(docBlock("docs/operate/maintenance.md#healthy")), /^Healthy/m);
        await three.run(docBlock("docs/start/quick-start.md#restart"));
        await commitRow(machines, 2);
      });

      await step(t, "all nodes stop, and two of them bring the cluster back", async () => {
        await makePrimary(one, "node1");
        await untilFaultTolerant(machines);

        for (const machine of [three, two, one]) {
          await machine.run(docBlock("docs/operate/maintenance.md#stop-all"));
        }
        for (const machine of [two, three]) {
          await machine.run(docBlock("docs/operate/maintenance.md#start-all"));
        }
        await two.retry(`${PSQL} -c 'insert into t values (3)'`);

        await one.run(docBlock("docs/operate/maintenance.md#start-all"));
        await commitRow(machines, 3);
      });

      await step(t, "the addresses of all nodes change, and then that of one", async () => {
        await one.run(docBlock("docs/operate/maintenance.md#admit"));
        for (const [index, machine] of machines.entries()) {
          await machine.run(docBlock("docs/operate/maintenance.md#move-out"));
          await machine.run(`ip addr flush eth0; ip addr add 10.1.0.${index + 1}/24 dev eth0`);
        }
        for (const machine of machines) {
          await machine.run(docBlock("docs/operate/maintenance.md#move-in"));
        }
        await commitRow(machines, 4);

        await three.run(`ip addr flush eth0; ip addr add 10.1.0.9/24 dev eth0
        ${docBlock("docs/operate/maintenance.md#move-one", { "10.0.0.": "10.1.0." })}`);
        await commitRow(machines, 5);

        // No old address remains.
        assertEquals((await one.run("pgraft ctl node list --json")).match(/10\.0\.0\.\d|10\.1\.0\.3/g), null);
      });
    }),
);

Deno.test(
  `a cluster recovers from the loss of its quorum (${MACHINES_NEED})`,
  { ignore },
  (t) =>
    withMachines(async (network) => {
      const certificate = `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pg1 \\
      -addext subjectAltName=DNS:pg1.example.com -addext basicConstraints=CA:FALSE -keyout node1.key -out node1.crt
      ${docBlock("docs/runbooks/rotate-credentials.md#renew")}`;
      const first = certificate + docBlock("docs/operate/certificates.md#own-certificate") + START;
      const machines = await bootstrapCluster(network, first, (TOKEN) =>
        docBlock("docs/start/quick-start.md#join", { TOKEN }));
      const [one, two, three] = machines;

      await step(t, "the API's own certificate is renewed", async () => {
        await one.run(certificate);
        const showPresented = docBlock("docs/runbooks/rotate-credentials.md#presented");
        await one.retry(`{ ${showPresented} } | grep $(openssl x509 -noout -serial -in node1.crt)`);
      });

      await step(t, "the survivor reports the lost quorum, and recovers", async () => {
        await makePrimary(two, "node2");
        await commitRow(machines, 2);

        for (const lost of [two, three]) {
          await lost.run("ip link set eth0 down");
        }
        await one.retry(
          "pgraft ctl status | grep '^The cluster state is unknown: 1 of 3 nodes are reachable and a quorum requires 2'",
        );

        for (const lost of [two, three]) {
          await lost.run(docBlock("docs/runbooks/lost-quorum.md#bar"));
        }
        // The command asks only in a terminal.
        await one.run(
          `echo node2,node3 | script -qec '${docBlock("docs/runbooks/lost-quorum.md#recover")}' /dev/null`,
        );

        await one.retry(`${PSQL} -c 'insert into t values (3)'`);
        assertMatch(await one.run(docBlock("docs/runbooks/troubleshooting.md#logs")), /forced/);
        await one.run(docBlock("docs/runbooks/troubleshooting.md#debug"));
      });

      await step(t, "the lost nodes rejoin on their machines, and their old data is moved aside", async () => {
        for (const [lost, name] of [[two, "node2"], [three, "node3"]] as const) {
          await lost.run("ip link set eth0 up");
          assertMatch(await replace(one, lost, name), /previous data directory was moved/);
        }
        await commitRow(machines, 4);
      });

      await step(t, "a node with a hand-written configuration joins with the cluster secret", async () => {
        const four = await network.add("10.0.0.4");
        const secret = await one.run("pgraft ctl token secret show");
        await four.run(
          `echo ${secret} | install -g postgres -m 640 /dev/stdin /etc/pgraft/secret
        echo '${docBlock("docs/operate/node-setup.md#secret-join")}' > /etc/pgraft/pgraft.conf
        ${START}`,
        );
        await commitRow([...machines, four], 5);
      });
    }),
);

Deno.test(
  `the printed commands create a cluster on one machine (${MACHINES_NEED})`,
  { ignore },
  () =>
    withMachines(async ({ add }) => {
      const { run, retry } = await add("10.0.0.1");
      const inBackground = (script: string): Promise<string> => run(`${script.trim()} >> /run/pgraft.log 2>&1 &`);

      const printed = await inBackground(docBlock("docs/operate/node-setup.md#directory"));
      for (const line of printed.match(/pgraft init .*--join.*/g) ?? []) {
        const serve = /pgraft serve.*/.exec(await run(line))?.[0] ?? "false";
        await inBackground(serve);
      }

      await retry("test $(pgraft ctl --config node3/pgraft.conf status | grep -c '  streaming') = 2");
    }),
);
