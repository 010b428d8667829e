import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import postgres from "postgres";
import {
  cloneFrom,
  following,
  hasReplayedAll,
  type InstanceKit,
  isStreaming,
  LIMIT_MS,
  LOGIN,
  PASSWORD,
  PROGRAMS,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { checkPostgresConfig } from "../../pg/instance/config/node_config_check.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { runTool } from "../kits/programs.ts";

const postgresKeyMismatchMessage = (key: string, certificate: string): string =>
  "error: certificate_reload_failed (reason: " +
  `tls_key in [postgresql] (${key}) does not match the certificate in ${certificate}. ` +
  "Specify a matching key and certificate)";

interface Certificates {
  readonly cert: string;
  readonly key: string;
  readonly ca: string;
}

async function openssl(args: readonly string[]): Promise<void> {
  await runTool(["openssl", ...args]);
}

/** Creates a CA called `name`, and a server certificate that it has signed for `names`. */
async function createCertificates(kit: InstanceKit, name: string, names = "IP:127.0.0.1"): Promise<Certificates> {
  const pathOf = (file: string): string => join(kit.root, `${name}.${file}`);
  const newKey = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"];
  await openssl([
    ...["req", "-x509", ...newKey, "-days", "2", "-subj", `/CN=${name}`],
    ...["-keyout", pathOf("ca.key"), "-out", pathOf("ca.crt")],
  ]);
  await openssl([
    ...["req", ...newKey, "-subj", "/CN=server", "-addext", `subjectAltName=${names}`],
    ...["-keyout", pathOf("key"), "-out", pathOf("csr")],
  ]);
  await openssl([
    ...["x509", "-req", "-in", pathOf("csr"), "-days", "2", "-CAcreateserial", "-copy_extensions", "copy"],
    ...["-CA", pathOf("ca.crt"), "-CAkey", pathOf("ca.key"), "-out", pathOf("crt")],
  ]);
  return { cert: pathOf("crt"), key: pathOf("key"), ca: pathOf("ca.crt") };
}

/** Each replication connection as its name and whether it is encrypted, such as "b true". */
async function replicationOf(server: TestInstance): Promise<string[]> {
  const rows = await server.instance.query<{ seen: string }>(
    `select application_name || ' ' || ssl as seen from pg_stat_replication
       join pg_stat_ssl using (pid) order by 1`,
  );
  return rows.map(({ seen }) => seen);
}

/** Starts a standby, and waits until its log has the reason why it does not stream. */
async function assertCannotStream(standby: TestInstance, primary: TestInstance, why: string): Promise<void> {
  await standby.instance.files.render(following(primary, "refused"));
  await standby.instance.start();
  const log = join(standby.options.runDir, "server.log");
  await waitUntil(why, async () => (await Deno.readTextFile(log)).includes(why));
  assertEquals(await isStreaming(standby), false);
}

Deno.test("replication and rewind use TLS, and trust only the configured CA", () =>
  withInstances(async (kit) => {
    const tls = await createCertificates(kit, "ours");
    const other = await createCertificates(kit, "theirs");
    const primary = await kit.primary("a", { tls, hbaRules: [{ name: "all", rule: "host all all all trust" }] });
    await writeRow(primary, 1);
    const standby = await kit.standby("b", primary, { tls });

    await waitUntil("b has the row", () => hasReplayedAll(standby, primary));
    assertEquals(await replicationOf(primary), ["b true"]);
    const mode = (await Deno.stat(join(primary.options.runDir, "tls", "server.key"))).mode ?? 0;
    assertEquals(mode & 0o777, 0o600);

    // A standby with another CA does not trust the primary.
    const source = { host: "127.0.0.1", port: primary.port };
    const untrusted = await kit.make("c", { tls: other });
    await untrusted.instance.rejoin.clone(cloneFrom(primary));
    await assertCannotStream(untrusted, primary, "certificate verify failed");

    // The replication role cannot log in without TLS, whatever the user's rules say.
    await primary.instance.files.render({ ...STANDALONE, hba: "open" });
    await primary.instance.reload();
    for (const database of ["postgres", "template1"]) {
      const sql = postgres({
        ...source,
        database,
        user: LOGIN.replicationUser,
        pass: PASSWORD,
        ssl: false,
        onnotice: () => {},
      });
      const outcome = await sql.unsafe("select 1").then(() => "let in", String);
      await sql.end({ timeout: 0 });
      assertMatch(outcome, /pg_hba.conf rejects connection/);
    }

    // Let the standby diverge, and rewind it over TLS.
    if (!PROGRAMS.hasRewind) return;
    await standby.instance.stop("fast");
    await standby.instance.files.render(STANDALONE);
    await standby.instance.start();
    await standby.instance.promote({ timeoutMs: LIMIT_MS });
    await writeRow(standby, 2);
    await standby.instance.stop("fast");
    await primary.instance.checkpoint({ timeoutMs: LIMIT_MS });
    const rewound = await standby.instance.rejoin.rewind({
      reason: { kind: "scratch" },
      source,
      ...LOGIN,
      timeoutMs: LIMIT_MS,
    });
    assertEquals(rewound, { kind: "done" });
    await standby.instance.files.render(following(primary, "b"));
    await standby.instance.start();
    await waitUntil("b streams over TLS again", async () => (await replicationOf(primary)).includes("b true"));
  }));

Deno.test("a standby rejects a certificate of its CA that names another host", () =>
  withInstances(async (kit) => {
    const tls = await createCertificates(kit, "ours", "DNS:unrelated.example");
    const primary = await kit.primary("a", { tls });
    const standby = await kit.make("b", { tls });
    await standby.instance.rejoin.clone(cloneFrom(primary));
    await assertCannotStream(standby, primary, "does not match host name");
  }));

Deno.test("a renewed certificate is loaded without a restart", () =>
  withInstances(async (kit) => {
    const tls = await createCertificates(kit, "ours");
    const primary = await kit.primary("a", { tls });
    const postmasterBefore = await primary.instance.processes.postmaster();
    const standby = await kit.standby("b", primary, { tls });

    const renewed = await createCertificates(kit, "renewed");
    for (const file of ["cert", "key", "ca"] as const) {
      await Deno.copyFile(renewed[file], tls[file]);
    }
    // keepClosed() rewrites the server's files, and so picks up the certificates.
    await primary.instance.keepClosed();
    await standby.instance.keepClosed();
    await primary.instance.sessions.terminateWalSenders(["b"]);

    await waitUntil("b streams from the renewed server", async () => (await replicationOf(primary)).includes("b true"));
    assertEquals(await primary.instance.processes.postmaster(), postmasterBefore);

    // A new certificate with the old key would prevent the next start, so it is reported once and not loaded.
    const mismatched = await createCertificates(kit, "half");
    await Deno.copyFile(mismatched.cert, tls.cert);
    await primary.instance.keepClosed();
    await primary.instance.keepClosed();
    assertEquals(
      primary.log.filter((line) => /certificate_reload_failed/.test(line)),
      [
        postgresKeyMismatchMessage(tls.key, tls.cert),
      ],
    );

    await primary.instance.stop("fast");
    await primary.instance.start();
    const faults = await checkPostgresConfig(PROGRAMS, { ...primary.options, tls });
    assertEquals(faults.map(({ of }) => of), ["tls_cert"]);
  }));

Deno.test("an unusable CA file is rejected with the name of its setting", () =>
  withInstances(async (kit) => {
    const tls = await createCertificates(kit, "ours");
    await Deno.writeTextFile(tls.ca, "nothing");
    const error = await assertRejects(() => kit.make("a", { tls }), InstanceError);
    assertMatch(error.message, /^tls_ca in \[postgresql\].*not a PEM file\. Correct/);

    await Deno.remove(tls.ca);
    const missing = await assertRejects(() => kit.make("a", { tls }), InstanceError);
    assertMatch(missing.message, /^tls_ca in .*No such file.*Correct/);
    await Deno.writeTextFile(tls.ca, "-----BEGIN CERTIFICATE-----\n");
  }));
