/** Messages about sizing PostgreSQL to the machine. */
export const TUNING = {
  memoryWarning: /Warning: .*512 MB of the 1.0 GB/,
  nothingToChange: /work_mem = 32MB stays.*\nThere is nothing to change/,
  operatorValue: /work_mem = 4MB .*an operator's value/,
  outOfMemory: /be killed.*shared_buffers=128MB/,
  outOfMemoryWithFlag: /be killed.*--set postgresql.parameters.shared_buffers=128MB/,
  pageCostKept: /random_page_cost = 3 stays/,
  retuned: /~ shared_buffers = 256MB \(was 512MB\): a quarter[^]*work_mem = 32MB stays/,
  sharedBuffers: /code=parameter_tuned parameter=shared_buffers value=512MB reason="a quarter/,
  sharedMachinePlan: /2.0 GB of memory.*one of 3 nodes[^]*shared_buffers = 512MB +a quarter/,
  smallerMachine: /Warning: This machine has less.*ctl config tune --all/,
};
