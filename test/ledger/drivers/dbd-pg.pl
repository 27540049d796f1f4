# DBD::Pg prepares a statement at its second execution, and sends a DEALLOCATE when the handle goes out of scope.

use strict;
use DBI;

$| = 1;
my ($db, $state);
my %options = (AutoCommit => 0, RaiseError => 1, PrintError => 0, PrintWarn => 0);
while (my $token = <STDIN>) {
    chomp $token;
    undef $state;
    my $outcome = eval {
        $db //= DBI->connect('dbi:Pg:', '', '', { %options, HandleError => sub { $state //= $DBI::state; 0 } });
        {
            my @statements = map { $db->prepare("insert into $_ (token) values (?) returning id") } qw(debits credits);
            for my $statement (@statements) { $statement->execute($_) for 'other', $token; }
        }
        $db->commit ? 'committed' : 'false';
    } // "die $state";
    undef $db unless $outcome eq 'committed' || eval { $db->rollback; $db->ping };
    print "$outcome\n";
}
