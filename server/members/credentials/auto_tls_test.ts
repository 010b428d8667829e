import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { loadSettingTexts } from "../../platform/config/setting_texts.ts";
import { deriveCaKey } from "./certificates.ts";
import { generateClusterSecret } from "./secret.ts";
import { generateNextSecret } from "./secret_rotation.ts";
import { confirmCa } from "./auto_tls.ts";
import { ensureNodeCertificate } from "./node_certificate.ts";

Deno.test("the authority follows the secret until a member has one in its secret_file", async () => {
  await using cleanup = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir();
  cleanup.defer(() => Deno.remove(directory, { recursive: true }));
  const start = async (secret: string | null): Promise<NodeConfig> => {
    const file = join(directory, "given");
    await Deno.writeTextFile(file, secret ?? "", { mode: 0o600 });
    const loaded = await loadSettingTexts({
      "node.id": "1",
      "node.data_dir": directory,
      "cluster.members": "1@10.0.0.1:7400",
      "cluster.secret_file": secret === null ? "" : file,
    });
    assert(loaded.ok);
    await ensureNodeCertificate(loaded.config);
    return loaded.config;
  };
  const ownKey = (): Promise<string> => Deno.readTextFile(join(directory, "tls", "ca.key"));
  const shared = generateClusterSecret();
  const key = deriveCaKey(shared);

  await confirmCa(await start(null));
  await start(generateClusterSecret());
  assertNotEquals(await ownKey(), key);
  await confirmCa(await start(shared));
  const config = await start(generateClusterSecret());
  assertEquals(await ownKey(), key);
  assertEquals(deriveCaKey(await generateNextSecret(config, shared)), key);
});
