/**
 * Follows the guides on clusters with failure domains, zones and sites, whose machines become unreachable.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { print } from "../../kits/base/print.ts";
import { type DocMachine, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { joinTokensIn } from "../../kits/nodes/init_kit.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { createTestRepository } from "../../kits/postgres/backup_kit.ts";

const ignore = !canMakeNetworks();
const METRICS = "curl -sS --unix-socket /var/lib/pgraft/api.sock localhost/metrics";
/** Drops all packets. The link stays up, so nobody gets an error. */
const DROP_ALL_PACKETS = "nft 'table inet hole { chain input { type filter hook input priority 0; policy drop; }; " +
  "chain output { type filter hook output priority 0; policy drop; }; }'";
/** What each client does once its session is open. The file `silent` appears when the machine is unreachable. */
const CLIENTS = {
  "waiting for a result": "echo 'select pg_sleep(600);'",
  "sending at once": "until [ -e silent ]; do sleep 0.05; done",
  "idle, and sending just before keep-alive ends the session": "until [ -e silent ]; do sleep 0.05; done; sleep 2.9",
  "idle for longer": "until [ -e silent ]; do sleep 0.05; done; sleep 6",
};

async function newToken(node: DocMachine): Promise<string> {
  return joinTokensIn(await node.retry(docBlock("docs/operate/maintenance.md#token"))).join();
}

function join(machine: DocMachine, token: string, flags: string): Promise<string> {
  return machine.run(docBlock("docs/operate/maintenance.md#grow", { TOKEN: `${token} ${flags}` }));
}

/** Expects a join to fail without writing any file, and returns its output. */
function refusal(machine: DocMachine, token: string, flags = ""): Promise<string> {
  return machine.run(`if pgraft init --join ${token} ${flags}; then exit 1; fi; test -z "$(ls /etc/pgraft)"`);
}

/** Once the node `name` is unreachable or removed, sets up `machine` as its replacement. */
async function replace(node: DocMachine, machine: DocMachine, name: string): Promise<string> {
  await node.retry(
    `{ pgraft ctl status || true; } | grep 'pgraft on ${name} is unreachable' || ! pgraft ctl node list | grep ${name}`,
  );
  return await machine.run(
    docBlock("docs/runbooks/replace-node.md#replace", { TOKEN: await newToken(node), node2: name }),
  );
}

function untilStreaming(node: DocMachine, count: number): Promise<string> {
  return node.retry(`pgraft ctl health; test $(pgraft ctl status | grep -c '  streaming') = ${count}`);
}

function untilMetric(node: DocMachine, pattern: string): Promise<string> {
  return node.retry(`${METRICS} | grep -Ex 'pgraft_cluster_${pattern}'`);
}

function editConfig(machine: DocMachine, sedScript: string): Promise<string> {
  return machine.run(`sed -i '${sedScript}' /etc/pgraft/pgraft.conf`);
}

async function restartWith(machine: DocMachine, sedScript: string): Promise<void> {
  await editConfig(machine, sedScript);
  await machine.run("systemctl restart pgraft");
}

/** Runs a step, and aborts the test if it fails. */
async function step(t: Deno.TestContext, name: string, run: () => Promise<void>): Promise<void> {
  if (!await t.step(name, run)) throw new Error(`Not tried: what follows "${name}"`);
}

/** Opens sessions with the string from `ctl dsn`, cuts off its first host, and prints when each client writes again. */
async function writeThroughOutage(first: DocMachine, client: DocMachine): Promise<void> {
  await client.run(`echo '${await first.run("cat /etc/pgraft/ca.crt")}' > /etc/pgraft/ca.crt
    echo '${await first.run("pgraft ctl dsn")}' > dsn`);

  const login = `export PGPASSWORD=${await first.run("cat /etc/pgraft/first_user.password")}; unset PGCONNECT_TIMEOUT`;
  const psql = 'psql "$(cat dsn)" -XAtq -v ON_ERROR_STOP=1';
  await client.run(`${login}; ${psql} -c 'create table t (n int)'`);

  // Each client's first session must fail. It then retries until it has written its own number.
  for (const [n, script] of Object.values(CLIENTS).entries()) {
    await client.run(`${login}
      { { echo "select 'open';"; ${script}; echo 'insert into t values (-1);'; } | ${psql} ||
        until ${psql} -c 'insert into t values (${n})'; do :; done; date +%s%3N > wrote${n}; } > session${n} 2>&1 &`);
    await client.retry(`grep -x open session${n}`);
  }

  const sinceMs = Number(await first.run(`${DROP_ALL_PACKETS}; date +%s%3N`));
  await client.run("touch silent");

  for (const [n, name] of Object.keys(CLIENTS).entries()) {
    const atMs = Number(await client.retry(`grep . wrote${n}`));
    print(`A client ${name} writes again after ${((atMs - sinceMs) / 1000).toFixed(1)} s`);
  }

  assertEquals(
    await client.run(`${login}; ${psql} -c 'select distinct n from t order by n' 2> /dev/null`),
    "0\n1\n2\n3",
  );
}

Deno.test(
  `a cluster with zones replaces an unreachable machine (${MACHINES_NEED})`,
  { ignore },
  (t) =>
    withMachines(async ({ add }) => {
      const [one, two, three] = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")];
      const [four, five] = [await add("10.0.0.4"), await add("10.0.0.5")];

      await step(t, "a join without a zone is refused, and its token stays valid", async () => {
        const printed = await one.run(
          docBlock("docs/start/quick-start.md#first", { "10.0.0.1": "10.0.0.1 --node-zone a" }),
        );
        assertMatch(printed, /Add --node-zone NAME to each/);
        const [secondToken = "", thirdToken = ""] = joinTokensIn(printed);
        assertMatch(await refusal(two, secondToken), /uses zones \(a\).*--node-zone/);

        await Promise.all([join(two, secondToken, "--node-zone b"), join(three, thirdToken, "--node-zone c")]);
        await untilStreaming(one, 2);

        await one.run(docBlock("docs/operate/zones-and-regions.md#survive"));
        assertMatch(await refusal(four, await newToken(one)), /survive=zone.*--node-zone/);
        await untilMetric(two, "survives_zone 1");
        await untilMetric(two, "commits_in_one_zone 0");
      });

      await step(
        t,
        "clients with the string from ctl dsn write again when the primary's machine becomes unreachable",
        async () => {
          await writeThroughOutage(one, await add("10.0.0.100"));
          await untilMetric(two, "survives_zone 0");
          await one[Symbol.asyncDispose]();
        },
      );

      await step(t, "a replacement inherits the zone of the unreachable node", async () => {
        assertMatch(await replace(two, four, "node1"), /for node1 .*, in zone a\./);
        await untilStreaming(two, 2);
        assertMatch(
          await two.retry("pgraft ctl status | grep -B99 -A99 'loss of any one zone'"),
          /node1 +a +10\.0\.0\.4/,
        );
      });

      await step(t, "a replacement inherits the zone of a removed node", async () => {
        await two.retry("pgraft ctl config set survive=node --yes");
        await two.retry("pgraft ctl node remove node1 --yes");
        await four[Symbol.asyncDispose]();
        assertMatch(await replace(two, five, "node1"), /, in zone a\./);
        await untilStreaming(two, 2);
      });
    }),
);

Deno.test(
  `a second site takes over with the command that status suggests (${MACHINES_NEED})`,
  { ignore },
  (t) =>
    withMachines(async ({ add }) => {
      const [one, two, three] = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")];
      const [four, five] = [await add("10.0.0.4"), await add("10.0.0.5")];

      await step(t, "a join without a site is refused, and its token stays valid", async () => {
        const [secondToken = "", thirdToken = ""] = joinTokensIn(
          await one.run(docBlock("docs/start/quick-start.md#first")),
        );
        await join(two, secondToken, "--node-site west");
        await untilStreaming(one, 1);
        assertMatch(await refusal(three, thirdToken), /uses sites \(main, west\).*--node-site/);

        await join(three, thirdToken, "--node-site west");
        await untilStreaming(one, 2);
        await untilMetric(one, 'site_lag_seconds\\{site="west"\\} [0-9]+');
      });

      await step(t, "a replacement inherits the site", async () => {
        await three[Symbol.asyncDispose]();
        await one.retry("pgraft ctl status | grep 'pgraft on node3 is unreachable'");
        assertMatch(await refusal(four, await newToken(one), "--replace node3 --node-site main"), /is in site west/);
        assertMatch(await replace(one, four, "node3"), /, in site west\./);
        await untilStreaming(one, 2);
      });

      await step(
        t,
        "status suggests recovering the site, even on a node that has restarted since the loss",
        async () => {
          await one.run(DROP_ALL_PACKETS);
          await four.run("systemctl restart pgraft");

          for (const machine of [two, four]) {
            await machine.retry(
              "{ pgraft ctl status || true; } | tr -s ' \\n' ' ' | grep 'pgraft recover --site west'",
            );
            assertEquals(
              await machine.run("pgraft ctl status --json | grep -o 'pgraft recover.......' | sort -u"),
              "pgraft recover --site",
            );
          }

          // The command must run on the node with the newest log, which may be either.
          await one[Symbol.asyncDispose]();
          const recover = (machine: DocMachine): Promise<string> =>
            machine.run(`${docBlock("docs/runbooks/lost-quorum.md#recover-site").trim()} --lost node1 || true`);
          const output = await recover(two);
          assertMatch(
            output.includes("Run the command on node3") ? await recover(four) : output,
            /will promote site west/,
          );
        },
      );

      await step(t, "a replacement for a node of the lost site rejoins in that site", async () => {
        await two.retry("pgraft ctl status | grep 'Writable on'");
        await replace(two, five, "node1");
        await two.retry("pgraft ctl status | grep -E 'node1 +main .* streaming'");
      });
    }),
);

Deno.test(`a cluster without failure domains gets zones, and is restored (${MACHINES_NEED})`, { ignore }, async (t) => {
  await using target = await createTestRepository();
  await withMachines(async ({ add }) => {
    const [one, two, witness] = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")];
    const [four, five] = [await add("10.0.0.4"), await add("10.0.0.5")];
    const first = docBlock("docs/start/quick-start.md#first", {
      "10.0.0.1": `10.0.0.1 --backup-repository ${target.path}`,
    });
    const [secondToken = "", thirdToken = ""] = joinTokensIn(await one.run(first));
    await join(two, secondToken, "");
    await join(witness, thirdToken, "--postgresql-managed false");
    await untilStreaming(one, 1);

    await step(t, "each node takes the zone that its file names at a restart", async () => {
      for (const [zone, machine] of Object.entries({ a: one, b: two, c: witness })) {
        await restartWith(machine, `/^.node.$/a zone = ${zone}`);
        await one.retry(`pgraft ctl health; pgraft ctl status | grep -E 'node. +${zone} '`);
      }
      await one.run(docBlock("docs/operate/zones-and-regions.md#survive"));
      await untilMetric(witness, "survives_zone 1");
      await one.retry("pgraft ctl backup create");
    });

    await t.step("a witness keeps its site, and so its vote, even if its file changes", async () => {
      await restartWith(witness, "s/^zone = c/zone = d\\nsite = east/");
      const status = await one.retry("pgraft ctl status --json | grep -B999 -A999 '.zone.: *.d.'");
      assertEquals(status.includes("east"), false);
    });

    await t.step("pgraft_add_node refuses a node without a zone, and gives no vote to another site", async () => {
      const addNode = `pgraft ctl sql query "select pgraft_add_node(4, '10.0.0.4', 7400)"`;
      await four.run(`pgraft init --join ${await newToken(one)} --node-zone e --node-site main`);
      // It must not join by itself first.
      await editConfig(four, "/^zone = /d; s/^join = .*/join = 10.0.0.4:1/");
      await four.run("systemctl start pgraft");

      assertMatch(
        await one.retry(`${addNode} > said 2>&1 || true; cat said; ! grep -q 'Could not connect to node' said`),
        /requires a zone/,
      );

      // In another site it needs no zone, and joins as a learner.
      await restartWith(four, "s/^site = main/site = west/");
      await one.retry(addNode);
      await restartWith(four, "s/^join = .*/join = 10.0.0.1:7400/");

      await four.retry(`pgraft ctl sql query --node node4 "select pgraft_kv_put('from', 'west')"`);
      assertEquals(await one.run("pgraft ctl kv get from"), "west");
      assertMatch(await one.run("pgraft ctl node list"), /node4 .*learner/);
      for (const voter of [one, two, witness]) await voter.run("! grep code=raft_roles_adjusted /run/pgraft.log");
    });

    await t.step("a restore keeps survive=zone, and warns that the nodes need zones", async () => {
      await five.run(`echo '${await one.run("cat /var/lib/pgraft/backup_keys")}' > backup_keys`);
      for (const machine of [one, two, witness, four]) await machine[Symbol.asyncDispose]();

      const restore = docBlock("docs/runbooks/point-in-time-recovery.md#restore", {
        "s3://backups/shop": target.path,
        "/media/safe": ".",
      });
      const printed = await five.run(restore);
      await five.run("systemctl start pgraft");

      await five.retry("{ pgraft ctl status || true; } | tr -s ' \\n' ' ' | grep 'the zone of node1 is unknown'");
      assertMatch(printed, /survive=zone.*--node-zone/);
    });
  });
});
