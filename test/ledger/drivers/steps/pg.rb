# The pg gem.

require 'pg'

$stdout.sync = true
db = nil
$stdin.each_line(chomp: true) do |line|
  case line.split
  in ['connect'] then db = PG.connect
  in ['insert', table, token] then db.exec_params("insert into #{table} (token) values ($1) returning id", [token])
  else db.exec(line)
  end
  puts 'ok'
rescue StandardError => error
  puts error.class
end
