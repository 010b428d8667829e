# A pool of ActiveRecord sessions that check their own state. See ../sessions_test.ts.
require "active_record"

port, size, password = ARGV
ActiveRecord::Base.establish_connection(
  adapter: "postgresql", host: "127.0.0.1", port: port, database: "postgres", username: "app", password: password,
  pool: size.to_i, checkout_timeout: 60
)

class Turn < ActiveRecord::Base; end

stopping = false
threads = Array.new(size.to_i) do |number|
  Thread.new do
    name = "active_record#{number}"
    session = Turn.connection
    session.execute("set app.tenant = '#{name}'; set work_mem = '7MB'")
    login = session.raw_connection.backend_pid
    turn = 0
    until stopping
      # As before each request of Rails. It connects again if the session has ended.
      session.verify!
      raise "it has connected again" unless session.raw_connection.backend_pid == login

      Turn.transaction do
        Turn.create!(client: name, turn: turn += 1)
        Turn.take!
      end
      state = session.select_value("select current_setting('app.tenant') || current_setting('work_mem')")
      raise state unless state == "#{name}7MB"

      sleep 1
    end
    raise "nothing is prepared" if session.select_value("select count(*) from pg_prepared_statements").zero?

    "#{name} #{turn}"
  rescue StandardError => e
    "#{name} failed: #{e.message.inspect}"
  end
end
$stdin.read
stopping = true
puts threads.map(&:value)
