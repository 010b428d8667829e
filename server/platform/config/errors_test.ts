// Tests the errors and warnings for an invalid configuration. `problemsFrom()` calls loadConfiguration() with files in
// memory, and returns its errors and warnings as lines. "hunter2" stands for a secret.
//
// `MINIMAL_ARGS` are --node-id=1, --cluster-members=1@127.0.0.1:7400 and --raft-listen=127.0.0.1:7400. By default, the
// election timeout is 1s, the node's data directory is /var/lib/pgraft, and router.read_only has port 7433.

import { assert, assertEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { MINIMAL_ARGS, problemsFrom, TEST_FILE } from "../../../tests/kits/server/config/config_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { loadConfiguration } from "./load.ts";
import { formatConfigProblem } from "./sources.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** Nearly every setting here is misspelled, invalid, repeated or in conflict with another. */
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

const WRONG_SOURCES = {
  files: { [TEST_FILE]: EVERYTHING_WRONG },
  env: { PGRAFT_LOG_LEVEL: "loud", PGRAFT_ROUTR_READ_ONLY: "x", PGRAFT_SOMETHING_ELSE: "x" },
  args: ["--raft-election-timout", "1s", "extra", "--set", "x", "--api-listen"],
};

Deno.test("loadConfiguration() reports all errors at once, each with its source", async (t) => {
  const { errors, warnings } = await problemsFrom(WRONG_SOURCES);

  // Each line begins with its source. A conflict between two lines of the file is reported at the later one.
  const sourceOf = (problem: string): string => problem.slice(0, problem.indexOf(": "));
  const wrongLines = [1, 3, 4, 6, 7, 8, 9, 11, 13, 14, 15, 16, 17, 19, 21, 22, 25, 27, 29, 31];
  assertEquals(errors.map(sourceOf), [
    ...wrongLines.map((line) => `${TEST_FILE}:${line}`),
    "env PGRAFT_LOG_LEVEL",
    "--raft-election-timout",
    "extra",
    "--set",
    "--api-listen",
  ]);
  // Unknown variables are only warnings.
  assertEquals(warnings.map(sourceOf), ["env PGRAFT_ROUTR_READ_ONLY", "env PGRAFT_SOMETHING_ELSE"]);
  await assertWording(t, { errors, warnings });
});

Deno.test("loadConfiguration() shows no secret in its errors", async () => {
  const { errors } = await problemsFrom(WRONG_SOURCES);

  assertNotMatch(errors.join(), /hunter2/);
});

/** Flags that are valid in addition to `MINIMAL_ARGS`. */
const ACCEPTED_FLAGS: Record<string, string[]> = {
  "the minimal flags alone": [],
  "a heartbeat interval of a third of the election timeout": ["--raft-heartbeat-interval=333ms"],
  "an alias that repeats its setting's value": ["--raft-node-id=1"],
  // fetch() refuses to connect to some ports, such as 6000 and 10080.
  "a port that HTTP clients block, if another is advertised": [
    "--api-listen=127.0.0.1:6000",
    "--api-advertise=127.0.0.1:8008",
  ],
  "a port that HTTP clients block, for PostgreSQL": ["--postgresql-listen=127.0.0.1:6000", "--router-read-only="],
  "Raft's port on another address": ["--api-listen=127.0.0.2:7400"],
  "the default port of a disabled listener": ["--router-read-only=", "--router-read-write=127.0.0.1:7433"],
  "an API key with its certificate": ["--api-tls-key=/k", "--api-tls-cert=/c"],
  "all three TLS files for Raft": ["--raft-tls-ca=/ca", "--raft-tls-key=/k", "--raft-tls-cert=/c"],
  "separate files for the two tokens": ["--api-token-file=/t", "--api-route-token-file=/r"],
  "a data directory whose path only begins like that of the node's": ["--postgresql-data-dir=/var/li"],
  "a boolean flag without a value": ["--postgresql-managed"],
  "values as separate arguments": ["--postgresql-managed", "false", "--log-level", "debug"],
};

for (const [name, flags] of Object.entries(ACCEPTED_FLAGS)) {
  Deno.test(`loadConfiguration() accepts ${name}`, async () => {
    const { errors } = await problemsFrom({ args: [...MINIMAL_ARGS, ...flags] });

    assertEquals(errors, []);
  });
}

interface Rejection {
  readonly name: string;
  readonly args: readonly string[];
  /** A part of each expected error, in order. */
  readonly says: readonly string[];
}

/** Asserts that there is exactly one error or warning for each of `parts`, and that it includes that part. */
function assertProblemsSay(problems: readonly string[], parts: readonly string[]): void {
  assertEquals(problems.length, parts.length);
  for (const [index, part] of parts.entries()) assertStringIncludes(problems[index] ?? "", part);
}

/** Flags that are invalid in addition to `MINIMAL_ARGS`. */
const REJECTED_FLAGS: Rejection[] = [
  // Syntax
  {
    name: "a word that is no boolean after a boolean flag",
    args: ["--postgresql-managed", "nope"],
    says: ["nope: Unexpected argument"],
  },
  { name: "a last flag without its value", args: ["--log-level"], says: ["requires a value"] },
  { name: "a flag in place of a value", args: ["--log-level", "--log-format=json"], says: ["requires a value"] },
  { name: "an unknown short flag", args: ["-x"], says: ["-x: Unexpected argument"] },
  { name: "a bare double hyphen", args: ["--"], says: ["--: Unexpected argument"] },
  { name: "--config without a file", args: ["--config"], says: ["requires a file name"] },
  { name: "--config with a missing file", args: ["--config=/nowhere"], says: ["File does not exist"] },
  {
    name: "--config twice, with a missing file",
    args: ["--config=/a", "--config=/b"],
    says: ["File does not exist", "specified twice"],
  },
  {
    name: "--set with a misspelled setting",
    args: ["--set", "raft.electoin_timeout=1s"],
    says: ["did you mean raft.election_timeout"],
  },
  {
    name: "--set with a setting unlike any other",
    args: ["--set", "quite.unheard_of_key=1"],
    says: ["--help lists all settings"],
  },
  {
    name: "--set with a line break in its value",
    args: ["--set", "postgresql.parameters.a=1\n2"],
    says: ["contains a control character"],
  },

  // Repetitions
  {
    name: "--set twice for one setting",
    args: ["--set", "log.level=info", "--set", "log.level=debug"],
    says: ["log.level is already set"],
  },
  { name: "an alias that contradicts its setting", args: ["--raft-node-id=2"], says: ["already set at --node-id"] },
  {
    name: "each repetition of an address",
    args: ["--raft-listen=127.0.0.1:9", "--raft-port=7400"],
    says: ["raft.listen is already set", "raft_port (raft.listen) is already set"],
  },

  // Addresses
  { name: "a port above 65535", args: ["--http-port=70000"], says: ["a port from 1 to 65535"] },
  {
    name: "a cluster to join in addition to members",
    args: ["--cluster-join=10.0.0.1:7400"],
    says: ["only one of them"],
  },
  {
    name: "an advertised address that differs from the member list",
    args: ["--raft-advertise=127.0.0.1:7401"],
    says: ["the same address in both"],
  },
  {
    name: "Raft's port on the wildcard address",
    args: ["--api-listen=0.0.0.0:7400"],
    says: ["a different port for each"],
  },
  {
    name: "an API port that HTTP clients block",
    args: ["--api-listen=127.0.0.1:6000"],
    says: ["a port that HTTP clients block"],
  },

  // Credentials
  { name: "an API key without a certificate", args: ["--api-tls-key=/k"], says: ["api.tls_cert is not set"] },
  {
    name: "client verification without TLS",
    args: ["--api-tls-verify-clients=true"],
    says: ["api.tls_cert is not set"],
  },
  {
    name: "client verification without a CA",
    args: ["--api-tls-verify-clients=true", "--api-tls-key=/k", "--api-tls-cert=/c"],
    says: ["api.tls_ca is not set"],
  },
  { name: "only one of Raft's three TLS files", args: ["--raft-tls-cert=/c"], says: ["set all three or none"] },
  {
    name: "only two of PostgreSQL's three TLS files",
    args: ["--postgresql-tls-ca=/ca", "--postgresql-tls-key=/k"],
    says: ["set all three or none"],
  },
  {
    name: "a password file without its user",
    args: ["--postgresql-first-user-password-file=/p"],
    says: ["postgresql.first_user is not set"],
  },
  { name: "a key in place of its path", args: ["--api-tls-key=-----BEGIN"], says: ["Invalid value (hidden)"] },
  {
    name: "one file for both tokens",
    args: ["--api-token-file=/t", "--api-route-token-file=/t"],
    says: ["the same as api.token_file"],
  },

  // Other conflicts
  {
    name: "a heartbeat interval above a third of the election timeout",
    args: ["--raft-heartbeat-interval=400ms"],
    says: ["at least 3 heartbeats, 1200ms"],
  },
  {
    name: "a data directory that contains the node's",
    args: ["--postgresql-data-dir=/var/lib"],
    says: ["does not contain node.data_dir"],
  },
];

for (const { name, args, says } of REJECTED_FLAGS) {
  Deno.test(`loadConfiguration() rejects ${name}`, async (t) => {
    const { errors } = await problemsFrom({ args: [...MINIMAL_ARGS, ...args] });

    assertProblemsSay(errors, says);
    await assertWording(t, errors);
  });
}

Deno.test("loadConfiguration() accepts a single member with or without a secret file", async () => {
  const args = ["--node-id=1", "--cluster-members=1@a:7400"];

  const withFile = await problemsFrom({ args: [...args, "--cluster-secret-file=/s"] });
  const withoutFile = await problemsFrom({ args });

  assertEquals(withFile.errors, []);
  assertEquals(withoutFile.errors, []);
});

/** Whole command lines, without `MINIMAL_ARGS`. */
const INCOMPLETE_COMMAND_LINES: Rejection[] = [
  {
    name: "a node without an ID or a cluster",
    args: ["--raft-listen=127.0.0.1:7400"],
    says: ["set id in [node]", "set members in [cluster]"],
  },
  {
    name: "a node that is not among the members",
    args: ["--node-id=4", "--raft-listen=127.0.0.1:2", "--cluster-members=1@a:2, 2@b:2", "--cluster-secret-file=/s"],
    says: ["add this node, or set cluster.join"],
  },
  {
    name: "two members without a secret file",
    args: ["--node-id=1", "--cluster-members=1@127.0.0.1:7400, 2@127.0.0.1:7401"],
    says: ["cluster.secret_file is not set"],
  },
  {
    name: "two members whose secret file is set to nothing",
    args: ["--node-id=1", "--cluster-members=1@a:7400, 2@b:7400", "--cluster-secret-file="],
    says: ["cluster.secret_file is empty"],
  },
  {
    name: "a joining node without a secret file",
    args: ["--node-id=4", "--cluster-join=a:7400", "--raft-advertise=d:7400"],
    says: ["copy the secret from an existing node"],
  },
  {
    name: "a member with a wildcard address",
    args: ["--node-id=1", "--cluster-members=1@0.0.0.0:7400", "--cluster-secret-file=/s"],
    says: ["which is a wildcard address"],
  },
  {
    name: "a member with a port that HTTP clients block",
    args: ["--node-id=1", "--cluster-members=1@127.0.0.1:10080", "--cluster-secret-file=/s"],
    says: ["a port that HTTP clients block"],
  },
  {
    name: "a joining node without an address to advertise",
    args: ["--node-id=1", "--cluster-join=a:7400", "--cluster-secret-file=/s"],
    says: ["set raft.advertise"],
  },
];

for (const { name, args, says } of INCOMPLETE_COMMAND_LINES) {
  Deno.test(`loadConfiguration() says what to set for ${name}`, async (t) => {
    const { errors } = await problemsFrom({ args });

    assertProblemsSay(errors, says);
    await assertWording(t, errors);
  });
}

/** The errors of a configuration whose file is read by `readFile`. */
async function errorsReading(readFile: () => Promise<string>): Promise<string[]> {
  const result = await loadConfiguration({ args: [...MINIMAL_ARGS, "--config=/f"], env: {}, readFile });
  assert(!result.ok);
  return result.errors.map(formatConfigProblem);
}

Deno.test("loadConfiguration() reports an unreadable file", async (t) => {
  const errors = await errorsReading(() => Promise.reject(new Error("Permission denied")));

  assertProblemsSay(errors, ["Could not read the configuration file: Permission denied"]);
  await assertWording(t, errors);
});

Deno.test("loadConfiguration() reports a file of 2 MiB as too large", async (t) => {
  const errors = await errorsReading(() => Promise.resolve("x".repeat(2 ** 21)));

  assertProblemsSay(errors, ["larger than 1 MB"]);
  await assertWording(t, errors);
});

Deno.test("loadConfiguration() warns about ignored settings without showing their values", async (t) => {
  const { errors, warnings } = await problemsFrom({
    files: { [TEST_FILE]: "database_password = hunter2\n" },
    env: { PGRAFT_CLUSTER_SIZE: "3" },
    // -D is short for --daemonize, so the two share a warning.
    args: [...MINIMAL_ARGS, "-D", "--pid-file", "/run/x", "--daemonize=false"],
  });

  assertEquals(errors, []);
  assertProblemsSay(warnings, [
    "database_password has no effect",
    "cluster_size has no effect",
    "daemonize has no effect",
    "pid_file has no effect",
  ]);
  assertNotMatch(warnings.join(), /hunter2/);
  await assertWording(t, warnings);
});
