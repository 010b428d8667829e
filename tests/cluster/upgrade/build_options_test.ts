// A major upgrade may also change the options with which PostgreSQL was built. The cluster starts on Debian's build,
// which has PAM, and the new version is conda-forge's, which does not. If that is not installed, the test is skipped,
// and LACKS_NEW adds the reason to its name.

import { withPgCluster } from "../../kits/postgres/mod.ts";
import { LACKS_NEW, UPGRADE_WAIT_MS } from "../../kits/postgres/upgrade_kit.ts";
import { assertRefusedBeforePause } from "./upgrade_command.ts";

const ignore = LACKS_NEW !== "";

Deno.test(`a pg_hba rule that the new build rejects blocks the upgrade${LACKS_NEW}`, { ignore }, async () => {
  const hba = ["host all staff 10.0.0.0/8 pam", "host all all 127.0.0.1/32 scram-sha-256"];

  await withPgCluster({ size: 1, hba, readyTimeoutMs: UPGRADE_WAIT_MS }, async (cluster) => {
    // This runs the upgrade, and expects it to fail with this error before it has interrupted the primary.
    await assertRefusedBeforePause(cluster, /rejects line \d+ of pgraft_hba.conf .*pam/);
  });
});
