//! An HTTP proxy that takes a RateQueue lease for each request.
