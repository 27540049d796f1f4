# The pg gem, which Rails uses.

require 'pg'

$stdout.sync = true
db = nil
$stdin.each_line(chomp: true) do |token|
  db = PG.connect unless db&.status == PG::CONNECTION_OK
  db.transaction do
    %w[debits credits].each { |table| db.exec_params("insert into #{table} (token) values ($1) returning id", [token]) }
  end
  puts 'committed'
rescue PG::Error => error
  puts "#{error.class} #{error.result&.error_field(PG::PG_DIAG_SQLSTATE)}"
end
