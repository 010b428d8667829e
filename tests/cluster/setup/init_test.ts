// `pgraft init` writes a node's configuration and secrets into a directory. A machine is such a directory with its own
// ports, and its `flags` pass both to the command.

import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { openInitShell } from "../../kits/nodes/init_kit.ts";

const EXIT_FAILURE = 1;

/** Runs `prepare` in a new directory, asserts that `pgraft init` fails and adds no file, and returns its output. */
async function initUntilFailure({ prepare = "", extraFlags = "" }): Promise<string> {
  await using shell = await openInitShell();
  const { directory, flags } = shell.machine("node");
  await shell.run(`mkdir ${directory}; cd ${directory}; ${prepare}`);
  const namesBefore = await listNames(directory);

  const output = await shell.run(`pgraft init ${flags} ${extraFlags}`, EXIT_FAILURE);

  assertEquals(await listNames(directory), namesBefore);
  return output;
}

/** Returns the configuration that `pgraft init` writes for a node that has all its ports on this host. */
async function configurationFor(host: string): Promise<string> {
  await using shell = await openInitShell();
  const { flags, config } = shell.machine(host);
  // A machine's flags name 127.0.0.1, and turn the socket off.
  const flagsForHost = flags.replace(/--postgresql-public-socket \S+/, "").replaceAll(" 127.0.0.1", ` ${host}`);

  await shell.run(`pgraft init ${flagsForHost}`);
  return await Deno.readTextFile(config);
}

Deno.test("pgraft init rejects an empty join token", async () => {
  const output = await initUntilFailure({ extraFlags: "--join ''" });

  assertMatch(output, /Invalid join token/);
});

Deno.test("pgraft init does not write a secret through a symbolic link", async () => {
  const output = await initUntilFailure({ prepare: "ln -s ../victim secret" });

  assertMatch(output, /secret already exists/);
});

Deno.test("pgraft init rejects a directory with another node's data", async () => {
  const output = await initUntilFailure({ prepare: "mkdir -p data/raft" });

  assertMatch(output, /data of another node/);
});

Deno.test("pgraft init names an invalid setting", async () => {
  const output = await initUntilFailure({ extraFlags: "--cluster-name 'a b'" });

  assertMatch(output, /cluster.name/);
});

Deno.test("pgraft init as root rejects a directory that others can change", { ignore: !nodeAccount() }, async () => {
  const output = await initUntilFailure({ prepare: "chmod 777 ." });

  assertMatch(output, /Cannot write secrets as root/);
});

Deno.test("pgraft init keeps PostgreSQL's public Unix socket for 127.0.0.1", async () => {
  assertNotMatch(await configurationFor("127.0.0.1"), /public_socket = false/);
});

// Such addresses are for several nodes on one machine, whose sockets would have the same path.
Deno.test("pgraft init disables PostgreSQL's public Unix socket for another loopback address", async () => {
  assertMatch(await configurationFor("127.0.0.2"), /public_socket = false/);
});
