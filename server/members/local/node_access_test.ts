import { assertRejects } from "@std/assert";
import { join } from "node:path";
import { configFrom } from "../../../tests/kits/server/config/config_kit.ts";
import { serveSocket } from "../../platform/http/api_socket.ts";
import { queryLocalCluster } from "./node_access.ts";

Deno.test("queryLocalCluster() reports the HTTP status of a failure whose body is not JSON", async () => {
  await using cleanup = new AsyncDisposableStack();
  const root = cleanup.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const config = await configFrom({
    args: ["--node-id=1", "--cluster-members=1@127.0.0.1:7400", `--api-socket=${join(root, "api.sock")}`],
  });
  const server = await serveSocket(config, () => Promise.resolve(new Response("text", { status: 500 })));
  cleanup.defer(() => server.close());

  await assertRejects(() => queryLocalCluster(config), Error, "500");
});
