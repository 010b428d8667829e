import { withPgCluster } from "../../kits/postgres/mod.ts";
import { LACKS_NEW, UPGRADE_WAIT_MS } from "../../kits/postgres/upgrade_kit.ts";
import { assertRefusedBeforePause } from "./upgrade_command.ts";

// It begins on the installed PostgreSQL: Debian's builds have PAM, and those of conda-forge do not.
Deno.test(
  `a pg_hba rule that the new build rejects blocks the upgrade${LACKS_NEW}`,
  { ignore: LACKS_NEW !== "" },
  () =>
    withPgCluster(
      {
        size: 1,
        readyTimeoutMs: UPGRADE_WAIT_MS,
        hba: ["host all staff 10.0.0.0/8 pam", "host all all 127.0.0.1/32 scram-sha-256"],
      },
      (cluster) => assertRefusedBeforePause(cluster, "", /rejects line \d+ of pgraft_hba.conf .*pam/),
    ),
);
