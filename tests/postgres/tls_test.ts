/**
 * Tests TLS between real PostgreSQL servers. `keepClosed()` repairs a server's files, and in doing so picks up
 * renewed certificates. The steps of a test share its servers, and run in order.
 *
 * @module
 */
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

const LIMIT = { timeoutMs: LIMIT_MS };

interface Certificates {
  readonly cert: string;
  readonly key: string;
  readonly ca: string;
}

Deno.test("a primary with a certificate", (t) =>
  withInstances(async (kit) => {
    // Each call creates a CA of the given name, and a certificate for 127.0.0.1 that it has signed.
    const tls = await createCertificates(kit, "ours");
    const primary = await kit.primary("a", { tls, hbaRules: [{ name: "all", rule: "host all all all trust" }] });
    await writeRow(primary, 1);
    const standby = await kit.standby("b", primary, { tls });

    await t.step("streams over TLS to a standby with the same CA", async () => {
      await waitUntil("the standby has the row", () => hasReplayedAll(standby, primary));

      assertEquals(await replicationOf(primary), [{ name: "b", ssl: true }]);
    });

    await t.step("has a copy of the key that only its owner can read", async () => {
      const { mode } = await Deno.stat(join(primary.options.runDir, "tls", "server.key"));

      assertEquals((mode ?? 0) & 0o777, 0o600);
    });

    await t.step("is not trusted by a standby with another CA", async () => {
      const stranger = await kit.make("c", { tls: await createCertificates(kit, "theirs") });
      await stranger.instance.rejoin.clone(cloneFrom(primary));

      // The text is expected in the standby's server log.
      await assertCannotStream(stranger, primary, "certificate verify failed");
    });

    await t.step("rejects the replication role without TLS, although the user's rules trust everyone", async () => {
      await primary.instance.files.render({ ...STANDALONE, hba: "open" });
      await primary.instance.reload();

      // pgraft's own pg_hba rules come before the user's, in every database.
      await assertRejects(() => logInWithoutTls(primary, "postgres"), Error, "pg_hba.conf rejects connection");
      await assertRejects(() => logInWithoutTls(primary, "template1"), Error, "pg_hba.conf rejects connection");
    });

    await t.step({
      name: "serves as the source of a rewind",
      ignore: !PROGRAMS.hasRewind,
      fn: async () => {
        await diverge(standby);
        await primary.instance.checkpoint(LIMIT);
        const source = { host: "127.0.0.1", port: primary.port };

        const result = await standby.instance.rejoin.rewind({
          reason: { kind: "scratch" },
          source,
          ...LOGIN,
          ...LIMIT,
        });

        assertEquals(result, { kind: "done" });
        await standby.instance.files.render(following(primary, "b"));
        await standby.instance.start();
        await waitUntil("the standby streams again", () => hasTlsStandby(primary, "b"));
      },
    });
  }));

Deno.test("a standby rejects a certificate of its CA that names another host", () =>
  withInstances(async (kit) => {
    const tls = await createCertificates(kit, "ours", "DNS:unrelated.example");
    const primary = await kit.primary("a", { tls });
    const standby = await kit.make("b", { tls });
    await standby.instance.rejoin.clone(cloneFrom(primary));

    // The standby connects to 127.0.0.1.
    await assertCannotStream(standby, primary, "does not match host name");
  }));

Deno.test("renewing the certificate of a running server", (t) =>
  withInstances(async (kit) => {
    const tls = await createCertificates(kit, "ours");
    const primary = await kit.primary("a", { tls });
    const postmasterBefore = await primary.instance.processes.postmaster();
    const standby = await kit.standby("b", primary, { tls });

    await t.step("a new certificate, key and CA are loaded without a restart", async () => {
      const renewed = await createCertificates(kit, "renewed");
      for (const file of ["cert", "key", "ca"] as const) await Deno.copyFile(renewed[file], tls[file]);

      await primary.instance.keepClosed();
      await standby.instance.keepClosed();
      // Only a new connection uses the new certificate.
      await primary.instance.sessions.terminateWalSenders(["b"]);

      await waitUntil("the standby streams again", () => hasTlsStandby(primary, "b"));
      assertEquals(await primary.instance.processes.postmaster(), postmasterBefore);
    });

    await t.step("a new certificate with the old key is logged only once", async () => {
      const mismatched = await createCertificates(kit, "half");
      await Deno.copyFile(mismatched.cert, tls.cert);

      await primary.instance.keepClosed();
      await primary.instance.keepClosed();

      assertEquals(primary.log.filter((line) => line.includes("certificate_reload_failed")), [
        "error: certificate_reload_failed (reason: " +
        `tls_key in [postgresql] (${tls.key}) does not match the certificate in ${tls.cert}. ` +
        "Specify a matching key and certificate)",
      ]);
    });

    await t.step("the mismatched certificate does not prevent a restart", async () => {
      await primary.instance.stop("fast");

      await primary.instance.start();
    });

    await t.step("checkPostgresConfig() reports the mismatched certificate", async () => {
      const faults = await checkPostgresConfig(PROGRAMS, { ...primary.options, tls });

      assertEquals(faults.map((fault) => fault.of), ["tls_cert"]);
    });
  }));

Deno.test("a CA file that is not PEM is rejected with the name of its setting", () =>
  withInstances(async (kit) => {
    const tls = await createCertificates(kit, "ours");
    await Deno.writeTextFile(tls.ca, "nothing");

    const error = await assertRejects(() => kit.make("a", { tls }), InstanceError);

    assertMatch(error.message, /^tls_ca in \[postgresql\].*not a PEM file\. Correct/);
  }));

Deno.test("a missing CA file is rejected with the name of its setting", () =>
  withInstances(async (kit) => {
    const tls = await createCertificates(kit, "ours");
    await Deno.remove(tls.ca);

    const error = await assertRejects(() => kit.make("a", { tls }), InstanceError);

    assertMatch(error.message, /^tls_ca in .*No such file.*Correct/);
  }));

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

async function openssl(args: readonly string[]): Promise<void> {
  await runTool(["openssl", ...args]);
}

function replicationOf({ instance }: TestInstance): Promise<{ name: string; ssl: boolean }[]> {
  return instance.query(
    "select application_name as name, ssl from pg_stat_replication join pg_stat_ssl using (pid) order by 1",
  );
}

async function hasTlsStandby(primary: TestInstance, standbyName: string): Promise<boolean> {
  return (await replicationOf(primary)).some(({ name, ssl }) => name === standbyName && ssl);
}

/** Starts a standby, and waits until its log has the reason why it does not stream. */
async function assertCannotStream(standby: TestInstance, primary: TestInstance, why: string): Promise<void> {
  await standby.instance.files.render(following(primary, "refused"));
  await standby.instance.start();
  const log = join(standby.options.runDir, "server.log");
  await waitUntil(why, async () => (await Deno.readTextFile(log)).includes(why));
  assertEquals(await isStreaming(standby), false);
}

async function logInWithoutTls({ port }: TestInstance, database: string): Promise<void> {
  const login = { user: LOGIN.replicationUser, pass: PASSWORD };
  const sql = postgres({ host: "127.0.0.1", port, database, ...login, ssl: false, onnotice: () => {} });
  try {
    await sql.unsafe("select 1");
  } finally {
    await sql.end({ timeout: 0 });
  }
}

/** Promotes a standby, writes a row that its primary lacks, and stops it. */
async function diverge(standby: TestInstance): Promise<void> {
  await standby.instance.stop("fast");
  await standby.instance.files.render(STANDALONE);
  await standby.instance.start();
  await standby.instance.promote(LIMIT);
  await writeRow(standby, 2);
  await standby.instance.stop("fast");
}
