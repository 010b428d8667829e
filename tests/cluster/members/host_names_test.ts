import { assertEquals } from "@std/assert";
import { MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";

const START = "systemctl enable --now pgraft";

Deno.test(`of two hosts with the same host name, only the first to join gets it as its node name (${MACHINES_NEED})`, {
  ignore: !canMakeNetworks(),
}, () =>
  withMachines(async ({ add }) => {
    const first = await add("10.0.0.1");
    const output = await first.run(`hostname db1; pgraft init --yes --address 10.0.0.1; ${START}`);
    const tokens = output.match(/pgraft_join_\S+/g) ?? [];

    // Both machines are called "debian", as if made from one image. Neither has started when the second joins.
    const clones = [await add("10.0.0.2"), await add("10.0.0.3")];
    for (const [index, clone] of clones.entries()) {
      await clone.run(`hostname debian; pgraft init --join ${tokens[index]}`);
    }

    const matchCounts = clones.map((clone) => clone.run("grep -cx 'name = debian' /etc/pgraft/pgraft.conf || true"));
    assertEquals(await Promise.all(matchCounts), ["1", "0"]);

    for (const clone of clones) await clone.run(START);
    await first.retry("pgraft ctl status | grep 'commits wait for debian or node3'");
  }));
