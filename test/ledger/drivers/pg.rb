# The pg gem, which Rails uses.

require 'pg'

begin
  PG.connect.transaction do |db|
    %w[debits credits].each { |table| db.exec_params("insert into #{table} (token) values ($1) returning id", ARGV) }
  end
  puts 'committed'
rescue PG::Error => error
  puts "#{error.class} #{error.result&.error_field(PG::PG_DIAG_SQLSTATE)}"
end
