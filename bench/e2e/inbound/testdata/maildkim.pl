# Signs or verifies with Mail::DKIM.
#
# maildkim.pl sign KEYFILE DOMAIN SELECTOR < message   prints the signed message
# maildkim.pl verify DNSPORT FILE...   prints a line per file: the result of each signature
use strict;
use warnings;
use Mail::DKIM::Signer;
use Mail::DKIM::TextWrap;
use Mail::DKIM::Verifier;
use Net::DNS;

if (shift eq 'sign') {
    my ($key, $domain, $selector) = @ARGV;
    my $message = do { local $/; <STDIN> };
    my $signer = Mail::DKIM::Signer->new(
        Algorithm => 'rsa-sha256', Method => 'simple/relaxed', KeyFile => $key, Domain => $domain, Selector => $selector);
    $signer->PRINT($message);
    $signer->CLOSE;
    print $signer->signature->as_string, "\r\n", $message;
    exit;
}
Mail::DKIM::DNS::resolver(Net::DNS::Resolver->new(nameservers => ['127.0.0.1'], port => shift, udppacketsize => 1232));
for my $path (@ARGV) {
    open my $file, '<', $path or die "$path: $!";
    my $verifier = Mail::DKIM::Verifier->new;
    $verifier->load($file);
    print join(' ', map { $_->result } $verifier->signatures), "\n";
}
