/** Messages about sizing PostgreSQL to the machine. */
export const TUNING = {
  locale: /will use the locale (\S+)/,
  memoryWarning: /Warning: .*512 MB of the 1.0 GB/,
  nothingToChange: /work_mem = 32MB was set manually.*\nThere is nothing to change/,
  operatorValue: /work_mem = 4MB .*replaces a manually set value/,
  outOfMemory: /be killed.*shared_buffers=128MB/,
  outOfMemoryWithFlag: /be killed.*--set postgresql.parameters.shared_buffers=128MB/,
  pageCostKept: /random_page_cost = 3 was set manually/,
  retuned: /~ shared_buffers = 256MB \(was 512MB\): 25%[^]*work_mem = 32MB was set manually/,
  sharedBuffers: /code=parameter_tuned parameter=shared_buffers value=512MB reason="25%/,
  sharedMachinePlan: /2.0 GB of memory.*one of 3 nodes[^]*shared_buffers = 512MB +25%/,
  smallerMachine: /Warning: This host does not meet the requirements.*ctl config tune --all/,
};
