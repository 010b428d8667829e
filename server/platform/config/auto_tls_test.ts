import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/errors.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { loadSettingTexts, type SettingTexts } from "./setting_texts.ts";

const assertWording = wordingOf(import.meta.url);

const OWN = "/var/lib/pgraft/tls/node.crt";
const NODE = { "node.id": "1", "cluster.members": "1@10.0.0.1:7400" };
const OPERATORS = { "raft.tls_cert": "/c", "raft.tls_key": "/k", "raft.tls_ca": "/a" };

Deno.test("peers and PostgreSQL have TLS unless the node is on loopback, or the operator decides", async () => {
  const cases: [SettingTexts, (string | null)[]][] = [
    [{}, [OWN, OWN, null]],
    [{ "api.auto_tls": "true" }, [OWN, OWN, OWN]],
    [{ "cluster.members": "1@127.0.0.1:7400" }, [null, null, null]],
    [{ "raft.auto_tls": "false" }, [null, null, null]],
    [{ "postgresql.auto_tls": "false" }, [OWN, null, null]],
    [OPERATORS, ["/c", "/c", null]],
  ];
  for (const [settings, expected] of cases) {
    const loaded = await loadSettingTexts({ ...NODE, ...settings });
    assert(loaded.ok);
    const { raft, postgresql, api } = loaded.config;
    assertEquals([raft.tlsCert, postgresql.tlsCert, api.tlsCert], expected);
  }
});

Deno.test("auto_tls of the API is refused while there is no certificate to use", async (t) => {
  const loaded = await loadSettingTexts({ ...NODE, "raft.auto_tls": "false", "api.auto_tls": "true" });
  assert(!loaded.ok);
  await assertWording(t, present(loaded.errors[0]?.message, "the message"));
});
