import { STATES } from "../../kits/matrix/mod.ts";
import { reportDowntime, testUnderLoad } from "../../kits/postgres/fault_test_kit.ts";

for (const size of [1, 3]) {
  testUnderLoad(
    `a ${size}-node cluster survives two primary crashes in a row with 100 open subtransactions`,
    { size },
    async ({ cluster, ledger, before }) => {
      await before.primary.query("create table scratch (a int)");
      let { primary, epoch } = before;

      for (const crash of ["first", "second"]) {
        // So many subtransactions overflow the snapshot, which delays hot standby after the checkpoint.
        using batch = await primary.connect();
        for (const statement of STATES.subtransactions.enter) await batch.query(statement);
        await primary.query("checkpoint");

        const sinceMs = performance.now();
        primary.killPostmaster();
        ({ primary, epoch } = await cluster.untilWritable(epoch));
        await reportDowntime(ledger, sinceMs, `the ${crash} crash among subtransactions, on ${size}`);
      }

      await cluster.settled();
    },
  );
}
