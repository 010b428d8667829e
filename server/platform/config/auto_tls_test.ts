import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/errors.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { loadSettingTexts, type SettingTexts } from "./setting_texts.ts";

const assertWording = wordingOf(import.meta.url);

/** The certificate that pgraft generates. */
const GENERATED = "/var/lib/pgraft/tls/node.crt";
const NODE = { "node.id": "1", "cluster.members": "1@10.0.0.1:7400" };
const OPERATOR_CERTIFICATE = { "raft.tls_cert": "/c", "raft.tls_key": "/k", "raft.tls_ca": "/a" };

Deno.test("Raft and PostgreSQL use a generated certificate, unless the node is on loopback or configured otherwise", async () => {
  const cases: [SettingTexts, [raft: string | null, postgresql: string | null, api: string | null]][] = [
    [{}, [GENERATED, GENERATED, null]],
    [{ "api.auto_tls": "true" }, [GENERATED, GENERATED, GENERATED]],
    [{ "cluster.members": "1@127.0.0.1:7400" }, [null, null, null]],
    [{ "raft.auto_tls": "false" }, [null, null, null]],
    [{ "postgresql.auto_tls": "false" }, [GENERATED, null, null]],
    [OPERATOR_CERTIFICATE, ["/c", "/c", null]],
  ];
  for (const [settings, expected] of cases) {
    const loaded = await loadSettingTexts({ ...NODE, ...settings });
    assert(loaded.ok);
    const { raft, postgresql, api } = loaded.config;
    assertEquals([raft.tlsCert, postgresql.tlsCert, api.tlsCert], expected);
  }
});

Deno.test("api.auto_tls is rejected if there is no certificate to use", async (t) => {
  const loaded = await loadSettingTexts({ ...NODE, "raft.auto_tls": "false", "api.auto_tls": "true" });

  assert(!loaded.ok);
  await assertWording(t, present(loaded.errors[0]?.message, "the message"));
});
