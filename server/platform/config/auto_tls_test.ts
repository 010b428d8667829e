// Tests which certificate each of a node's three listeners uses: Raft, PostgreSQL and the HTTP API.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { loadSettingTexts, type SettingTexts } from "./setting_texts.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The certificate that pgraft generates. */
const GENERATED = "/var/lib/pgraft/tls/node.crt";
const NODE = { "node.id": "1", "cluster.members": "1@10.0.0.1:7400" };

/** The path of each listener's certificate, or null if it has no TLS. */
async function certificatesWith(settings: SettingTexts): Promise<Record<string, string | null>> {
  const loaded = await loadSettingTexts({ ...NODE, ...settings });
  assert(loaded.ok);
  const { raft, postgresql, api } = loaded.config;
  return { raft: raft.tlsCert, postgresql: postgresql.tlsCert, api: api.tlsCert };
}

Deno.test("Raft and PostgreSQL use the generated certificate by default", async () => {
  const certificates = await certificatesWith({});

  assertEquals(certificates, { raft: GENERATED, postgresql: GENERATED, api: null });
});

Deno.test("api.auto_tls lets the API use the generated certificate too", async () => {
  const certificates = await certificatesWith({ "api.auto_tls": "true" });

  assertEquals(certificates, { raft: GENERATED, postgresql: GENERATED, api: GENERATED });
});

Deno.test("a node on loopback uses no certificate", async () => {
  const certificates = await certificatesWith({ "cluster.members": "1@127.0.0.1:7400" });

  assertEquals(certificates, { raft: null, postgresql: null, api: null });
});

Deno.test("raft.auto_tls = false turns off TLS for PostgreSQL too", async () => {
  const certificates = await certificatesWith({ "raft.auto_tls": "false" });

  assertEquals(certificates, { raft: null, postgresql: null, api: null });
});

Deno.test("postgresql.auto_tls = false turns off TLS only for PostgreSQL", async () => {
  const certificates = await certificatesWith({ "postgresql.auto_tls": "false" });

  assertEquals(certificates, { raft: GENERATED, postgresql: null, api: null });
});

Deno.test("PostgreSQL shares the certificate that an operator has given to Raft", async () => {
  const certificates = await certificatesWith({ "raft.tls_cert": "/c", "raft.tls_key": "/k", "raft.tls_ca": "/a" });

  assertEquals(certificates, { raft: "/c", postgresql: "/c", api: null });
});

Deno.test("api.auto_tls is rejected if there is no certificate to use", async (t) => {
  const loaded = await loadSettingTexts({ ...NODE, "raft.auto_tls": "false", "api.auto_tls": "true" });

  assert(!loaded.ok);
  const message = loaded.errors[0]?.message ?? "";
  assertStringIncludes(message, "api.auto_tls is true, but [raft] has no certificate");
  await assertWording(t, message);
});
