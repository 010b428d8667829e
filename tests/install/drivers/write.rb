# Inserts rows with Rails' Active Record, and prints each outcome. See ../drivers_test.ts.
require "active_record"

name, url = ARGV
$stdout.sync = true
ActiveRecord::Base.establish_connection(url)
class Write < ActiveRecord::Base; end

loop do
  begin
    ActiveRecord::Base.connection_pool.with_connection { Write.create!(client: name) }
    puts "ok"
  rescue ActiveRecord::ActiveRecordError, PG::Error => error
    puts "error #{error.inspect}"
  end
  sleep 0.2
end
