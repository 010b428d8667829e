/**
 * Follows the quick start and the guides to node setup, certificates and maintenance on clusters that `pgraft init`
 * creates. The blocks that need apt or the real systemd are in tests/install/debian_test.ts.
 *
 * `docBlock()` returns a code block of the documentation, with its example values replaced. A machine's `run()` throws
 * if any command fails, its `retry()` repeats a script until it succeeds, and disposing of it is like losing it
 * permanently. The steps of a test share its machines, and run in order. Machine `one` is at 10.0.0.1 and begins as
 * node1, and so on. To check that a cluster works and has lost nothing, the steps commit the rows 1, 2, 3 and so on:
 * `commitRow(n, machines)` inserts row n, and waits until each of those machines has all n rows.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { joinTokensIn } from "../../kits/nodes/init_kit.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { step } from "../../kits/steps.ts";

type Machines = readonly [DocMachine, ...DocMachine[]];

const ignore = !canMakeNetworks();
const CURL = "curl -sS --fail-with-body --unix-socket /var/lib/pgraft/api.sock";
const START = "systemctl enable --now pgraft";
/** Connects to the local node's router, which leads to the primary. */
const PSQL = "PGPASSWORD=app psql -h 127.0.0.1 -p 7432 -U app -XAt";

/** The first four machines run node1 to node4. The other two are spare. */
type SixMachines = Readonly<Record<"one" | "two" | "three" | "four" | "five" | "six", DocMachine>>;

Deno.test(`a cluster's membership changes (${MACHINES_NEED})`, { ignore }, async (t) => {
  await withMachines(async (network) => {
    const [one, two, three] = await bootstrapCluster(network, docBlock("docs/start/quick-start.md#first"));
    const four = await network.add("10.0.0.4");
    const five = await network.add("10.0.0.5");
    const six = await network.add("10.0.0.6");

    await step(t, "a fourth node joins", async () => {
      // This runs `pgraft init --join`, and starts the node.
      await four.run(docBlock("docs/operate/maintenance.md#grow", { TOKEN: await newToken(two) }));

      await commitRow(2, [one, two, three, four]);
    });

    await step(t, "the guide's status commands work on the new node", async () => {
      await four.run(docBlock("docs/operate/maintenance.md#look"));
    });

    await testReplacingNode2(t, { one, two, three, four, five, six });
    await testReusingMachines(t, { one, two, three, four, five, six });
  });
});

Deno.test(`a cluster goes through maintenance (${MACHINES_NEED})`, { ignore }, async (t) => {
  await withMachines(async (network) => {
    // The replaced command adds the name db.example.com to the nodes' certificates.
    const startFirstNode = docBlock("docs/start/quick-start.md#first", {
      "sudo pgraft init --address 10.0.0.1\n": docBlock("docs/operate/certificates.md#names"),
    });
    const machines = await bootstrapCluster(network, startFirstNode);
    const [one, two, three] = machines;

    await step(t, "a joined node's certificate has the additional name and its host name", async () => {
      for (const host of ["db.example.com", "$(hostname)"]) {
        const dsn = `host=${host} hostaddr=10.0.0.3 sslmode=verify-full sslrootcert=/etc/pgraft/ca.crt`;
        await three.run(`${PSQL} "${dsn}" -c select`);
      }
    });

    await step(t, "restart --check allows the primary to stop", async () => {
      await makePrimary(two, "node2");
      // This creates a table through the local socket, which works only on the primary.
      await two.retry(docBlock("docs/start/quick-start.md#row"));
      await untilFaultTolerant(machines);

      await two.run(docBlock("docs/operate/maintenance.md#may-stop"));
    });

    await step(t, "a session through another node survives the stop of the primary's service", async () => {
      const finishSession = await openSession(three);

      await two.run(docBlock("docs/start/quick-start.md#stop"));

      // These are the results of the statements before and after the stop, and the mark that psql has exited.
      assertEquals(await finishSession(), "1\nlived\nended");
    });

    await step(t, "health --wait returns once the stopped node is back", async () => {
      await two.run(START);

      const health = await one.run(docBlock("docs/operate/maintenance.md#healthy"));

      assertMatch(health, /^Healthy/m);
    });

    await step(t, "the cluster works after a restart of a node's service", async () => {
      await three.run(docBlock("docs/start/quick-start.md#restart"));

      await commitRow(2, machines);
    });

    await step(t, "after a full stop, the two standbys alone accept writes", async () => {
      await makePrimary(one, "node1");
      await untilFaultTolerant(machines);

      // These blocks stop and start the service.
      for (const machine of [three, two, one]) await machine.run(docBlock("docs/operate/maintenance.md#stop-all"));
      for (const machine of [two, three]) await machine.run(docBlock("docs/operate/maintenance.md#start-all"));

      await two.retry(`${PSQL} -c 'insert into t values (3)'`);
    });

    await step(t, "the former primary rejoins them", async () => {
      await one.run(docBlock("docs/operate/maintenance.md#start-all"));

      await commitRow(3, machines);
    });

    await step(t, "all nodes move to another network", async () => {
      const admitNewNetwork = docBlock("docs/operate/maintenance.md#admit");
      const stopNode = docBlock("docs/operate/maintenance.md#move-out");
      const editAddressesAndStart = docBlock("docs/operate/maintenance.md#move-in");

      await one.run(admitNewNetwork);
      for (const [index, machine] of machines.entries()) {
        await machine.run(stopNode);
        await setAddress(machine, `10.1.0.${index + 1}`);
      }
      for (const machine of machines) await machine.run(editAddressesAndStart);

      await commitRow(4, machines);
    });

    await step(t, "one node moves to another address", async () => {
      await setAddress(three, "10.1.0.9");
      // This edits the node's configuration, and restarts it.
      await three.run(docBlock("docs/operate/maintenance.md#move-one", { "10.0.0.": "10.1.0." }));

      await commitRow(5, machines);
    });

    await step(t, "the list of nodes has no old address", async () => {
      // All nodes have left 10.0.0.0/24, and node3 has since left 10.1.0.3.
      assertNotMatch(await one.run("pgraft ctl node list --json"), /10\.0\.0\.\d|10\.1\.0\.3/);
    });
  });
});

/** Creates a self-signed certificate for pg1.example.com. The runbook's block installs it in /etc/pgraft. */
const INSTALL_NEW_CERTIFICATE = `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pg1 \\
  -addext subjectAltName=DNS:pg1.example.com -addext basicConstraints=CA:FALSE -keyout node1.key -out node1.crt
  ${docBlock("docs/runbooks/rotate-credentials.md#renew")}`;

Deno.test(`a cluster with its own API certificate follows the runbooks (${MACHINES_NEED})`, { ignore }, async (t) => {
  await withMachines(async (network) => {
    const initWithCertificate = docBlock("docs/operate/certificates.md#own-certificate");
    const machines = await bootstrapCluster(network, INSTALL_NEW_CERTIFICATE + initWithCertificate + START);
    const [one, two, three] = machines;

    await step(t, "the API presents a renewed certificate without a restart", async () => {
      await one.run(INSTALL_NEW_CERTIFICATE);

      const showPresentedSerial = docBlock("docs/runbooks/rotate-credentials.md#presented");
      await one.retry(`{ ${showPresentedSerial} } | grep $(openssl x509 -noout -serial -in node1.crt)`);
    });

    await step(t, "a surviving standby reports the loss of the quorum", async () => {
      await makePrimary(two, "node2");
      await commitRow(2, machines);

      for (const lost of [two, three]) await lost.run("ip link set eth0 down");

      await one.retry(
        "pgraft ctl status | grep '^The cluster state is unknown: 1 of 3 nodes are reachable and a quorum requires 2'",
      );
    });

    await step(t, "pgraft recover makes the survivor writable", async () => {
      // This disables the service, so that the lost nodes cannot return.
      for (const lost of [two, three]) await lost.run(docBlock("docs/runbooks/lost-quorum.md#bar"));

      // The command asks for the names of the lost nodes, but only in a terminal, which `script` provides.
      await one.run(`echo node2,node3 | script -qec '${docBlock("docs/runbooks/lost-quorum.md#recover")}' /dev/null`);

      await one.retry(`${PSQL} -c 'insert into t values (3)'`);
    });

    await step(t, "the history shows the change of primary as forced", async () => {
      // This runs `ctl history`, among other commands.
      assertMatch(await one.run(docBlock("docs/runbooks/troubleshooting.md#logs")), /forced/);
    });

    await step(t, "debug logging can be turned on and off", async () => {
      await one.run(docBlock("docs/runbooks/troubleshooting.md#debug"));
    });

    await step(t, "the lost nodes rejoin on their machines, with their old data moved aside", async () => {
      for (const [name, machine] of Object.entries({ node2: two, node3: three })) {
        await machine.run("ip link set eth0 up");
        const output = await replaceNode(name, { on: machine, via: one });
        assertMatch(output, /previous data directory was moved/);
      }

      await commitRow(4, machines);
    });

    await step(t, "a node with a hand-written configuration joins with the cluster secret", async () => {
      const four = await network.add("10.0.0.4");
      const secret = await one.run("pgraft ctl token secret show");
      await four.run(`echo ${secret} | install -g postgres -m 640 /dev/stdin /etc/pgraft/secret`);
      await four.run(`echo '${docBlock("docs/operate/node-setup.md#secret-join")}' > /etc/pgraft/pgraft.conf`);

      await four.run(START);

      await commitRow(5, [...machines, four]);
    });
  });
});

Deno.test(`the commands that init prints create a cluster on one machine (${MACHINES_NEED})`, { ignore }, async () => {
  await withMachines(async ({ add }) => {
    const { run, retry } = await add("10.0.0.1");
    const runWithLastLineInBackground = (script: string): Promise<string> =>
      run(`${script.trim()} >> /run/pgraft.log 2>&1 &`);

    // This runs `pgraft init --dir node1`, and then `pgraft serve`.
    const printed = await runWithLastLineInBackground(docBlock("docs/operate/node-setup.md#directory"));
    for (const joinCommand of printed.match(/pgraft init .*--join.*/g) ?? []) {
      const joinOutput = await run(joinCommand);
      await runWithLastLineInBackground(
        present(/pgraft serve.*/.exec(joinOutput)?.[0], "the command to start the node"),
      );
    }

    // The two nodes that have joined are standbys.
    await retry("test $(pgraft ctl --config node3/pgraft.conf status | grep -c '  streaming') = 2");
  });
});

/** Leaves node2 running on machine five. */
async function testReplacingNode2(t: Deno.TestContext, machines: SixMachines): Promise<void> {
  const { one, two, three, four, five, six } = machines;
  // This block creates a token that is valid for two hours.
  const token = await newToken(one, docBlock("docs/operate/node-setup.md#token"));
  const failToReplace = (name: string, { on, flags = "" }: { on: DocMachine; flags?: string }): Promise<string> =>
    on.run(`if pgraft init --join ${token} --replace ${name} ${flags}; then exit 1; fi`);
  await makePrimary(two, "node2");
  await untilFaultTolerant([one, two, three, four]);

  await step(t, "a running node cannot be replaced", async () => {
    assertMatch(await failToReplace("node2", { on: five }), /node ?2 is the primary/i);
    assertMatch(await failToReplace("node3", { on: five }), /node ?3 is running/i);
  });

  await step(t, "a misspelled node gets a suggestion", async () => {
    assertMatch(await failToReplace("nod3", { on: five }), /did you mean node3/);
  });

  await step(t, "the machine of a running node cannot be a replacement", async () => {
    assertMatch(await failToReplace("node2", { on: three }), /belongs to node3/);
    assertMatch(await failToReplace("node3", { on: three }), /node3 is still listening/);
  });

  await step(t, "the refusals have left no files", async () => {
    assertEquals(await five.run("ls /etc/pgraft"), "");
  });

  // The primary gets a tag for its replacement to inherit, and then its machine is lost.
  await one.run("pgraft ctl node tags node2 failover_priority=7");
  await two[Symbol.asyncDispose]();
  await untilSeenAsDown(one, { nodeId: 2 });

  await step(t, "a node without PostgreSQL cannot replace the lost primary", async () => {
    const refusal = await failToReplace("node2", { on: five, flags: "--postgresql-managed false" });

    assertMatch(refusal, /is a database node/);
  });

  // Machine six is set up as a replacement too, but starts only after machine five has taken the place.
  await six.run(`pgraft init --join ${token} --replace node2`);

  await step(t, "a new machine replaces it, while commits keep waiting for two standbys", async () => {
    const showSetting = `${PSQL} -c 'show synchronous_standby_names'`;
    await one.run(`while [ ! -e done ]; do ${showSetting} || true; sleep 0.1; done > samples 2>&1 &`);

    await replaceNode("node2", { on: five, via: one });
    await commitRow(3, [one, five, three, four]);

    const sampledQuorums = await one.run("touch done; grep -o '^ANY [0-9]' samples | sort -u");
    // Two standbys and the primary are a majority of four nodes. Every sample must have that number.
    assertEquals(sampledQuorums, "ANY 2");
  });

  await step(t, "the replacement inherits the node's tags", async () => {
    assertMatch(await one.run("pgraft ctl node tags node2"), /failover_priority\W+7/);
  });

  await step(t, "the later of two replacements never displaces the first", async () => {
    await six.run("systemctl start pgraft");

    // Machine six is turned away, and its status says why.
    await six.retry("pgraft ctl status 2>&1 | grep 'the cluster secrets do not match'");
    await six.run("systemctl stop pgraft");
  });
}

async function testReusingMachines(t: Deno.TestContext, { one, three, four, five }: SixMachines): Promise<void> {
  await step(t, "a removed node says so, without suggesting a recovery", async () => {
    await makePrimary(three, "node3");
    await untilFaultTolerant([one, five, three, four]);

    // This removes node4.
    await one.run(docBlock("docs/operate/maintenance.md#remove"));

    await four.retry("test -e /var/lib/pgraft/removed.json");
    const status = await four.run("pgraft ctl status || true");
    assertMatch(status, /^This node was removed/);
    assertNotMatch(status, /pgraft recover/);
  });

  await step(t, "pgraft wipe deletes the removed node's data, and the others carry on", async () => {
    await four.run(docBlock("docs/operate/maintenance.md#wipe"));

    await four.run("test ! -e /var/lib/pgraft/pg/PG_VERSION");
    await commitRow(4, [one, five, three]);
  });

  await step(t, "the wiped node rejoins under its name", async () => {
    await replaceNode("node4", { on: four, via: one });

    await commitRow(5, [one, five, three, four]);
  });

  await step(t, "a node that has lost its disk is replaced on its own machine", async () => {
    await one.run("systemctl stop pgraft; rm -r /var/lib/pgraft");
    await untilSeenAsDown(three, { nodeId: 1 });

    const output = await replaceNode("node1", { on: one, via: three });

    assertMatch(output, /previous configuration was moved/);
    await commitRow(6, [one, five, three, four]);
  });

  await step(t, "that machine keeps the file with the first user's password", async () => {
    await one.run("test -s /etc/pgraft/first_user.password");
  });
}

/** Waits until these machines are a primary and its synchronous standbys, and any one may fail. */
async function untilFaultTolerant(machines: Machines): Promise<void> {
  // The setting names each standby as pgraft_ID. /v1/restart succeeds only if a node can safely be restarted.
  for (const machine of machines) {
    await machine.retry(`${CURL} localhost/readyz
      test $(${PSQL} -c 'show synchronous_standby_names' | grep -o 'pgraft_[0-9]' | wc -l) = ${machines.length - 1}
      ${CURL} localhost/v1/restart`);
  }
}

/** Commits a row, and waits until each machine's own PostgreSQL has it and all earlier rows. */
async function commitRow(row: number, machines: Machines): Promise<void> {
  await untilFaultTolerant(machines);
  await machines[0].retry(`${PSQL} -c 'create table if not exists t (n int); insert into t values (${row})'`);
  for (const machine of machines) {
    await machine.retry(`test $(${PSQL} -p 5432 -c 'select count(distinct n) from t') = ${row}`);
  }
}

async function makePrimary(machine: DocMachine, name: string): Promise<void> {
  await machine.retry(`${CURL} localhost/primary || pgraft ctl switchover --yes ${name}`);
}

/** Runs a block with `pgraft ctl token join`, and returns the token. */
async function newToken(node: DocMachine, block = docBlock("docs/operate/maintenance.md#token")): Promise<string> {
  return joinTokensIn(await node.retry(block)).join();
}

/** Waits until the cluster accepts writes, and `observer` sees a node as down. */
async function untilSeenAsDown(observer: DocMachine, { nodeId }: { nodeId: number }): Promise<void> {
  await observer.retry(`${PSQL} -c 'update t set n = n'
    ${CURL} localhost/v1/nodes | tr '{' '\\n' | grep '"id":${nodeId},' | grep '"active":false'`);
}

/** Runs `pgraft init --replace` on a machine, with a token from `via`, and starts the node. */
async function replaceNode(name: string, { on, via }: { on: DocMachine; via: DocMachine }): Promise<string> {
  return await on.run(docBlock("docs/runbooks/replace-node.md#replace", { TOKEN: await newToken(via), node2: name }));
}

async function setAddress(machine: DocMachine, address: string): Promise<void> {
  await machine.run(`ip addr flush eth0; ip addr add ${address}/24 dev eth0`);
}

/** Creates a cluster of three, and commits row 1. The script `startFirstNode` must print two join tokens. */
async function bootstrapCluster(
  { add }: DocNetwork,
  startFirstNode: string,
): Promise<readonly [DocMachine, DocMachine, DocMachine]> {
  const machines = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")] as const;
  const [one, ...others] = machines;
  for (const machine of machines) await machine.run("echo 10.0.0.1 pg1.example.com db.example.com >> /etc/hosts");

  const tokens = joinTokensIn(await one.run(startFirstNode));
  for (const [index, machine] of others.entries()) {
    await machine.run(docBlock("docs/start/quick-start.md#join", { TOKEN: tokens[index] ?? "" }));
  }

  // This logs in with the generated password, and prints the user. A fixed password is simpler for the steps.
  assertMatch(await one.retry(docBlock("docs/start/quick-start.md#login")), /^ app$/m);
  await one.retry(
    `PGPASSWORD=$(cat /etc/pgraft/first_user.password) psql -h 127.0.0.1 -p 7432 -U app -c "alter role app password 'app'"`,
  );
  await commitRow(1, machines);
  return machines;
}

/**
 * Opens a session through a machine's router, and returns a function that sends a second statement to it. That function
 * returns the session's whole output, which is "1", "lived" and "ended" if it has survived.
 */
async function openSession(machine: DocMachine): Promise<() => Promise<string>> {
  await machine.run(`{ echo 'select 1;'; until [ -e go ]; do sleep 0.1; done; echo "select 'lived';"; } |
    { ${PSQL} -v ON_ERROR_STOP=1 || true; echo ended; } > session 2>&1 &`);
  await machine.retry("grep -x 1 session");
  return () => machine.retry("touch go; grep -q ended session; cat session");
}
