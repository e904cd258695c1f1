require "pg"

connection = nil
run(lambda do |_env|
  connection ||= PG.connect(ENV.fetch("DATABASE_URL"))
  while File.exist?("hold")
    File.write("held", "")
    sleep 0.05
  end
  [200, {}, ["ok #{connection.exec("SELECT session_user").getvalue(0, 0)}"]]
end)
