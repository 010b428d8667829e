// Tests the errors and warnings for an invalid configuration. Their texts are compared with snapshots.
import { assert, assertEquals } from "@std/assert";
import { MINIMAL_ARGS, problemsFrom, TEST_FILE } from "../../../tests/kits/server/config/config_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { loadConfiguration } from "./load.ts";
import { formatConfigProblem } from "./sources.ts";

const assertWording = wordingOf(import.meta.url);

const EVERYTHING_WRONG = `raft_node_id = 0
[node]
nam = x
data_dir = var/lib
[cluster]
name = my cluster
members = 1@10.0.0.1:7400, 1@10.0.0.2:7400
secret_file = hunter2hunter2
synchronous_mode = sometimes
[raft]
listen = ::1:7400
heartbeat_interval = 500
election_timeout = 1s
election_timeout = 2s
snapshot_distance = 5
max_entry_size = 1EB
raft_port = 7401
[api]
tls_cert = /c
[postgresql]
managed = maybe
bin_dir = "open
[router]
read_write = 127.0.0.1:7433
read_only = 0.0.0.0:7433
[postgresql.hba]
a = allow all password=hunter2
[postgresql.parameters]
work-mem = 4MB
[loging]
level = info
`;

Deno.test("loadConfiguration() reports all errors at once, each with its source", async (t) => {
  const { errors, warnings } = await problemsFrom({
    files: { [TEST_FILE]: EVERYTHING_WRONG },
    env: { PGRAFT_LOG_LEVEL: "loud", PGRAFT_ROUTR_READ_ONLY: "x", PGRAFT_SOMETHING_ELSE: "x" },
    args: ["--raft-election-timout", "1s", "extra", "--set", "x", "--api-listen"],
  });

  assertEquals([errors.length, warnings.length], [25, 2]);
  assert(!errors.join().includes("hunter2"));
  await assertWording(t, { errors, warnings });
});

/** Flags that are added to a minimal valid configuration, and the number of errors that they cause. */
const EXTRA_FLAGS: readonly (readonly [args: string[], errorCount: number])[] = [
  [[], 0],
  [["--raft-heartbeat-interval=400ms"], 1],
  [["--raft-heartbeat-interval=333ms"], 0],
  [["--raft-listen=127.0.0.1:9", "--raft-port=7400"], 2],
  [["--raft-node-id=1"], 0],
  [["--raft-node-id=2"], 1],
  [["--http-port=70000"], 1],
  [["--cluster-join=10.0.0.1:7400"], 1],
  [["--raft-advertise=127.0.0.1:7401"], 1],
  [["--api-listen=0.0.0.0:7400"], 1],
  [["--api-listen=127.0.0.1:6000"], 1],
  [["--api-listen=127.0.0.1:6000", "--api-advertise=127.0.0.1:8008"], 0],
  [["--postgresql-listen=127.0.0.1:6000", "--router-read-only="], 0],
  [["--api-listen=127.0.0.2:7400"], 0],
  [["--router-read-only=", "--router-read-write=127.0.0.1:7433"], 0],
  [["--api-tls-key=/k"], 1],
  [["--api-tls-key=/k", "--api-tls-cert=/c"], 0],
  [["--api-tls-verify-clients=true"], 1],
  [["--api-tls-verify-clients=true", "--api-tls-key=/k", "--api-tls-cert=/c"], 1],
  [["--raft-tls-ca=/ca", "--raft-tls-key=/k", "--raft-tls-cert=/c"], 0],
  [["--raft-tls-cert=/c"], 1],
  [["--postgresql-tls-ca=/ca", "--postgresql-tls-key=/k"], 1],
  [["--postgresql-first-user-password-file=/p"], 1],
  [["--api-tls-key=-----BEGIN"], 1],
  [["--api-token-file=/t", "--api-route-token-file=/t"], 1],
  [["--api-token-file=/t", "--api-route-token-file=/r"], 0],
  [["--postgresql-data-dir=/var/lib"], 1],
  [["--postgresql-data-dir=/var/li"], 0],
  [["--postgresql-managed"], 0],
  [["--postgresql-managed", "false", "--log-level", "debug"], 0],
  [["--postgresql-managed", "nope"], 1],
  [["--log-level"], 1],
  [["--log-level", "--log-format=json"], 1],
  [["-x"], 1],
  [["--"], 1],
  [["--config"], 1],
  [["--config=/nowhere"], 1],
  [["--config=/a", "--config=/b"], 2],
  [["--set", "raft.electoin_timeout=1s"], 1],
  [["--set", "quite.unheard_of_key=1"], 1],
  [["--set", "postgresql.parameters.a=1\n2"], 1],
  [["--set", "log.level=info", "--set", "log.level=debug"], 1],
];

Deno.test("loadConfiguration() rejects invalid or conflicting flags", async (t) => {
  const messages: Record<string, readonly string[]> = {};

  for (const [args, errorCount] of EXTRA_FLAGS) {
    const { errors } = await problemsFrom({ args: [...MINIMAL_ARGS, ...args] });
    assertEquals(errors.length, errorCount, args.join(" "));
    if (errorCount > 0) messages[args.join(" ")] = errors;
  }
  await assertWording(t, messages);
});

/** Whole command lines, and the number of errors that they cause. */
const INCOMPLETE_COMMAND_LINES: readonly (readonly [args: string[], errorCount: number])[] = [
  [["--raft-listen=127.0.0.1:7400"], 2],
  [["--node-id=4", "--raft-listen=127.0.0.1:2", "--cluster-members=1@a:2, 2@b:2", "--cluster-secret-file=/s"], 1],
  // A node that bootstraps alone generates the secret.
  [["--node-id=1", "--cluster-members=1@a:7400"], 0],
  [["--node-id=1", "--cluster-members=1@127.0.0.1:7400, 2@127.0.0.1:7401"], 1],
  [["--node-id=1", "--cluster-members=1@a:7400, 2@b:7400", "--cluster-secret-file="], 1],
  [["--node-id=4", "--cluster-join=a:7400", "--raft-advertise=d:7400"], 1],
  [["--node-id=1", "--cluster-members=1@a:7400", "--cluster-secret-file=/s"], 0],
  [["--node-id=1", "--cluster-members=1@0.0.0.0:7400", "--cluster-secret-file=/s"], 1],
  [["--node-id=1", "--cluster-members=1@127.0.0.1:10080", "--cluster-secret-file=/s"], 1],
  [["--node-id=1", "--cluster-join=a:7400", "--cluster-secret-file=/s"], 1],
];

Deno.test("loadConfiguration() names a missing setting and where to set it", async (t) => {
  const messages: Record<string, readonly string[]> = {};

  for (const [args, errorCount] of INCOMPLETE_COMMAND_LINES) {
    const { errors } = await problemsFrom({ args });
    assertEquals(errors.length, errorCount, args.join(" "));
    if (errorCount > 0) messages[args.join(" ")] = errors;
  }
  await assertWording(t, messages);
});

Deno.test("loadConfiguration() reports a file that is unreadable or too large", async (t) => {
  const table: readonly (readonly [string, () => Promise<string>])[] = [
    ["unreadable", () => Promise.reject(new Error("Permission denied"))],
    ["too large", () => Promise.resolve("x".repeat(2 ** 21))],
  ];
  const messages: Record<string, readonly string[]> = {};

  for (const [name, readFile] of table) {
    const result = await loadConfiguration({ args: [...MINIMAL_ARGS, "--config=/f"], env: {}, readFile });
    assert(!result.ok, name);
    messages[name] = result.errors.map(formatConfigProblem);
  }
  await assertWording(t, messages);
});

Deno.test("loadConfiguration() warns about ignored settings without showing their values", async (t) => {
  const { errors, warnings } = await problemsFrom({
    files: { [TEST_FILE]: "database_password = hunter2\n" },
    env: { PGRAFT_CLUSTER_SIZE: "3" },
    args: [...MINIMAL_ARGS, "-D", "--pid-file", "/run/x", "--daemonize=false"],
  });

  assertEquals(errors, []);
  assertEquals(warnings.length, 4);
  assert(!warnings.join().includes("hunter2"));
  await assertWording(t, warnings);
});
